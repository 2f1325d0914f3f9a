name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - run: make test

  release:
    needs: test
    runs-on: ubuntu-latest
    timeout-minutes: 45
    permissions:
      contents: write # the release
      packages: write # the image
      id-token: write # the signatures of the attestations
      attestations: write
    env:
      TAG: ${{ github.ref_name }}
      REGISTRY: ghcr.io
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # with the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - name: Refuse to replace the image of a published release
        run: |
          if gh release view "$TAG" > /dev/null 2>&1; then
            echo "::error::$TAG is released already: raise the version, and push a new tag"
            exit 1
          fi
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Name the image after the repository, in lower case
        id: image
        run: |
          echo "name=$REGISTRY/${GITHUB_REPOSITORY,,}" >> "$GITHUB_OUTPUT"
          echo "tag=${TAG#v}" >> "$GITHUB_OUTPUT"
      # This refuses a tag that differs from the source's version, before anything is published.
      - run: make release
        env:
          CHART_IMAGE: ${{ steps.image.outputs.name }}
      # GitHub attests for a private repository only with an Enterprise plan. Without one, the release has no attestations.
      - name: Attest the files
        continue-on-error: ${{ github.event.repository.private }}
        uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: dist/SHA256SUMS

      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ${{ env.REGISTRY }}
          username: ${{ github.actor }}
          password: ${{ github.token }}
      # The Dockerfile cross-compiles, so arm64 needs no emulator.
      - name: Publish the image
        id: push
        uses: docker/build-push-action@v7
        with:
          context: .
          platforms: linux/amd64,linux/arm64
          build-args: |
            VERSION=${{ env.TAG }}
            COMMIT=${{ github.sha }}
          labels: org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
          tags: ${{ steps.image.outputs.name }}:${{ steps.image.outputs.tag }}
          push: true
      - name: Attest the image
        continue-on-error: ${{ github.event.repository.private }}
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true

      - run: make release-publish
        env:
          GH_TOKEN: ${{ github.token }}
