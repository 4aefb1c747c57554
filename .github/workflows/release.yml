name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - name: Install the cross-compilation tools
        run: |
          pip install cargo-zigbuild==0.24.1 ziglang==0.17.1
          rustup target add aarch64-unknown-linux-gnu
      - name: Build the archives and the Debian packages
        run: bash deploy/package x86_64 aarch64
      - name: Check that the tag names the version
        run: test -f "target/packages/tidings-${GITHUB_REF_NAME#v}-linux-x86_64.tar.gz"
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
