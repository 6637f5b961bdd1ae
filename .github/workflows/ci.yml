name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [test, lint]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests read earlier releases.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - if: matrix.target == 'test'
        uses: mamba-org/setup-micromamba@v2 # for llama.cpp
      - if: matrix.target == 'test'
        run: sudo apt-get update && sudo apt-get install -y --no-install-recommends redis-server
      - run: make ${{ matrix.target }}
