# The test suite repeats fixed seeds. These jobs search with new ones, and their logs name any seed or input that fails.
name: campaigns
on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  campaign:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        command:
          - make sim SEEDS=1000 FIRST="$((GITHUB_RUN_NUMBER * 1000))"
          - make fuzz
          - make test ARGS=--hypothesis-profile=search
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: ${{ matrix.command }}
