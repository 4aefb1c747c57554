"""Installs the package in each documented way, into a fresh environment outside the checkout."""

import os
import re
import subprocess
import sys

import pytest
from harness import REPOSITORY, manual_blocks

pytestmark = pytest.mark.slow

PACKAGE = REPOSITORY / "python"


def run(*command, **environment):
    subprocess.run(command, check=True, env=os.environ | environment)


@pytest.mark.parametrize("source", ["path", "git", "sdist", "wheel"])
def test_example_runs_after_installing(source, tmp_path):
    assert "$ pip install ./python\n" in manual_blocks("console")
    run(sys.executable, "-m", "venv", "venv")
    environment = {}
    if source == "path":
        arguments = [PACKAGE]
    elif source == "git":
        arguments = [f"git+{REPOSITORY.as_uri()}#subdirectory=python"]
    elif source == "sdist":
        run(sys.executable, "-m", "maturin", "sdist", "--manifest-path", PACKAGE / "Cargo.toml", "--out", "dist")
        arguments = list(tmp_path.glob("dist/*.tar.gz"))
    else:
        run("venv/bin/pip", "wheel", "--wheel-dir", "dist", PACKAGE)
        arguments = ["--no-index", *tmp_path.glob("dist/*.whl")]
        environment = {"PATH": str(tmp_path / "venv/bin")}
    run("venv/bin/pip", "install", *arguments, **environment)
    [example] = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)
    run("venv/bin/python", "-c", example, **environment)
