# Pushing a tag such as v1.2.0 publishes a release, with compiled wheels for any Linux on x86-64 and arm64.
# To do the same by hand: `make release DUALMODE_REPOSITORY=URL`, then `twine upload dist/*`.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: |
            3.14
            3.13
            3.12
            3.11
      - run: make release
        env:
          DUALMODE_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/

  # The arm64 wheels are cross-compiled above and tested here.
  arm64:
    needs: packages
    runs-on: ubuntu-24.04-arm
    strategy:
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/
      - run: |
          python -m pip install dist/dualmode-*-cp"${VERSION/./}"-*aarch64.whl
          rm -rf dualmode
          dualmode version
          python -c "import dualmode; dualmode.Member().start().close()"
        env:
          VERSION: ${{ matrix.python }}

  publish:
    needs: [tests, arm64]
    if: startsWith(github.ref, 'refs/tags/')
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
