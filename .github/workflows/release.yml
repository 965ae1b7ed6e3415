# Builds a tag's wheel, sdist, images and chart, and keeps them as an artifact of the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  image:
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, suffix: ""}
          - {runner: ubuntu-24.04-arm, suffix: -arm64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --target sidecar --tag "dhp-sidecar:$version" .
          docker save --output "dhp-sidecar-image-$version${{ matrix.suffix }}.tar" "dhp-sidecar:$version"
      - name: Run a task in an attached agent
        run: |
          image=dhp-sidecar:${GITHUB_REF_NAME#v}
          docker run -d --name sidecar --network none -v dhp:/dhp "$image" run --attach /dhp --host 127.0.0.1
          docker run -d --network none -v dhp:/dhp:ro -e LD_PRELOAD=/dhp/attach.so \
            --entrypoint python "$image" -m sidecar.tools.demo.slow_writer --pace 0
          docker exec sidecar dhp-sidecar send --host 127.0.0.1 "a story"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: dhp-sidecar-image-*.tar
          if-no-files-found: error
          retention-days: 1

  build:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: azure/setup-helm@v4
      - name: Check the tag
        run: |
          make venv
          version=$(.venv/bin/hatchling version)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag is $GITHUB_REF_NAME, but the code has version $version"
            exit 1
          fi
          .venv/bin/pytest -q tests/architecture/test_documents.py::test_the_release_is_named_alike_everywhere
      - uses: actions/download-artifact@v4
        with: {pattern: image-*, path: dist, merge-multiple: true}
      - name: Build the wheel and the sdist
        run: .venv/bin/hatchling build
      - name: Build the chart
        run: helm package deploy/helm/dhp-sidecar --destination dist
      - uses: actions/upload-artifact@v4
        with:
          name: dhp-sidecar-${{ github.ref_name }}
          path: dist
          if-no-files-found: error
