# This workflow has never run on GitHub. Only its syntax was checked, with actionlint.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        quarter: [1, 2, 3, 4]
    container:
      image: python:3.14-bookworm
      # The cluster tests need root: they install Slurm, make network namespaces and mount file systems.
      # Ranks exchange messages in shared memory, and stopped jobs leave processes that --init reaps.
      options: --privileged --init --shm-size=2g
    env:
      CI: "true"
      GOCO_QUARTER: ${{ matrix.quarter }}
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu # PyTorch without the libraries for GPUs
    steps:
      - uses: actions/checkout@v5
      - run: apt-get update && apt-get install -y --no-install-recommends iproute2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
