name: tests

on: [push, pull_request]

permissions:
  contents: read

jobs:
  unprivileged:
    name: lint, and the tests that need no root
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests run earlier releases
      - uses: actions/setup-python@v6 # as in .python-version
      - run: make lint test

  privileged:
    name: every test, on virtual nodes
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
      # git reads the history only for the owner of a clone. The keyring is for a C library that comes from Debian.
      - run: sudo cp -r "$GITHUB_WORKSPACE" /opt/openmosix
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      - run: sudo PYTHON="$(command -v python3)" /opt/openmosix/.ci/run
