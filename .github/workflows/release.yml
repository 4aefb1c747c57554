name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - name: Install the cross-compilation tools
        run: |
          source .ci/tools
          pip install "${zig_packages[@]}" "$maturin_package"
          rustup toolchain install "$cross_rust_version" --profile minimal --target aarch64-unknown-linux-gnu
          rustup default "$cross_rust_version"
      - name: Build the archives and the Debian packages
        run: bash deploy/package x86_64 aarch64
      - name: Check that the tag names the version
        run: test -f "target/packages/tidings-${GITHUB_REF_NAME#v}-linux-x86_64.tar.gz"
      - name: Build the Python wheels and source distribution
        working-directory: python
        run: |
          for architecture in x86_64 aarch64; do
            maturin build --release --zig --compatibility manylinux2014 --target "$architecture-unknown-linux-gnu" --out ../target/packages
          done
          maturin sdist --out ../target/packages
          test -f "../target/packages/tidings-${GITHUB_REF_NAME#v}.tar.gz"
      - name: Build the container image
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --file deploy/Dockerfile --tag "tidings:$version" .
          docker save "tidings:$version" | gzip >"target/packages/tidings-$version-image-x86_64.tar.gz"
      - name: Create a draft release
        working-directory: target/packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          checksums=$(sha256sum -- *)
          echo "$checksums" >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --title "Tidings ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." ./*
