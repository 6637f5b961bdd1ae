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
        target: [test, lint, release PUBLISHABLE=1 PLATFORMS=linux/amd64]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests read earlier releases.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: '1.27' # as in release.yml
          check-latest: true
      - if: matrix.target == 'test' || matrix.target == 'lint'
        uses: actions/setup-python@v6 # for Ray, OpenAI's client, ruff and mypy
        with:
          python-version-file: .python-version
      - if: matrix.target == 'test' || matrix.target == 'lint'
        uses: actions/setup-node@v6 # for OpenAI's client and eslint
        with:
          node-version: 26
      - if: matrix.target != 'lint'
        uses: mamba-org/setup-micromamba@v3 # for llama.cpp and the release's C compiler
      - if: matrix.target == 'test'
        run: sudo apt-get update && sudo apt-get install -y --no-install-recommends redis-server
      - run: make ${{ matrix.target }}
      - if: matrix.target == 'test'
        name: Browser tests
        run: scripts/test.sh ./internal/server/web
        env:
          GPUPOOL_TESTS: all # The runner comes with a browser, so a skip is a failure.
