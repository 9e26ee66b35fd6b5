name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    name: make dist
    runs-on: ubuntu-24.04
    container: python:3.15-slim-bookworm # Debian 12, whose glibc is the oldest that the files run with
    timeout-minutes: 30
    steps:
      # The files contain this system's Python and libraries, so it needs its security updates.
      - run: apt-get update && apt-get upgrade -y && apt-get install -y ca-certificates git make
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the version comes from the history
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist

  publish:
    name: attach the files to the release
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      - run: gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes
      - run: gh release upload "$GITHUB_REF_NAME" --clobber ./*
