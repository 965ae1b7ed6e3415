# Builds a tag's wheel, sdist, image and chart, and keeps them as an artifact of the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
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
          echo "VERSION=$version" >> "$GITHUB_ENV"
      - name: Build the image
        run: |
          docker build --target sidecar --tag "dhp-sidecar:$VERSION" .
          docker run --rm "dhp-sidecar:$VERSION" --version
          mkdir dist
          docker save --output "dist/dhp-sidecar-image-$VERSION.tar" "dhp-sidecar:$VERSION"
      - name: Build the wheel and the sdist
        run: .venv/bin/hatchling build
      - name: Build the chart
        run: helm package deploy/helm/dhp-sidecar --destination dist
      - uses: actions/upload-artifact@v4
        with:
          name: dhp-sidecar-${{ github.ref_name }}
          path: dist
          if-no-files-found: error
