"""Gives setuptools the version.  Everything else is in pyproject.toml."""

from runpy import run_path

from setuptools import setup

setup(version=run_path("setup/version.py")["store_version"]())
