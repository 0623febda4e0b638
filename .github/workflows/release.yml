# Publishes a tagged version that passes every test: binaries, Debian packages and the chart as a
# release, and both images and the chart in a registry.
#
# The repository needs the variable REGISTRY, a host and a lower-case path such as
# registry.example.com/team. For a registry other than GitHub's it also needs the secrets
# REGISTRY_USER and REGISTRY_PASSWORD. The variable RUST_IMAGE pins the builder by its digest.
name: release

on:
  push:
    tags: ["[0-9]+.[0-9]+.[0-9]+", "v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  REGISTRY: ${{ vars.REGISTRY }}
  IMAGE: ${{ vars.REGISTRY }}/raft-node

jobs:
  check:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
      - name: The tag is the crate's version
        id: version
        run: |
          version=${GITHUB_REF_NAME#v}
          grep --line-regexp --fixed-strings "version = \"$version\"" Cargo.toml
          : "${REGISTRY:?set this variable in the repository}"
          echo "version=$version" >>"$GITHUB_OUTPUT"

  tests:
    needs: check
    uses: ./.github/workflows/tests.yml

  build:
    needs: [check, tests]
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    env:
      VERSION: ${{ needs.check.outputs.version }}
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - name: Images
        env:
          RUST_IMAGE: ${{ vars.RUST_IMAGE }}
        run: |
          labels=(--build-arg "VERSION=$VERSION" --build-arg "REVISION=$GITHUB_SHA"
            --build-arg "SOURCE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY")
          docker build "${labels[@]}" --build-arg PROFILE=dist --build-arg PGO=on \
            ${RUST_IMAGE:+--build-arg "RUST_IMAGE=$RUST_IMAGE"} --tag "$IMAGE:$VERSION-$ARCH" .
          docker build "${labels[@]}" --build-arg "NODE_IMAGE=$IMAGE:$VERSION-$ARCH" \
            --tag "$IMAGE:$VERSION-etcd-$ARCH" deploy/etcd
          docker run --rm "$IMAGE:$VERSION-etcd-$ARCH" etcd --version
      - name: The image's static binaries, as an archive and a Debian package
        run: |
          mkdir -p target/release out
          container=$(docker create "$IMAGE:$VERSION-$ARCH")
          docker cp "$container:/raft-node" target/release/
          docker cp "$container:/raft-drill" target/release/
          name=raft-node-$VERSION-linux-$ARCH
          tar -czf "out/$name.tar.gz" LICENSE -C target/release raft-node raft-drill
          rustup update stable
          deploy/sbom >"out/$name.cdx.json"
          cargo install --locked cargo-deb@3.8.0
          cargo deb --no-build --no-strip --output out/
      - name: Push
        env:
          LOGIN: ${{ secrets.REGISTRY_USER || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          docker login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          docker push "$IMAGE:$VERSION-$ARCH"
          docker push "$IMAGE:$VERSION-etcd-$ARCH"
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.arch }}
          path: out/

  publish:
    needs: [check, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.check.outputs.version }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          pattern: release-*
          merge-multiple: true
          path: out
      - name: Images for both architectures, and the chart
        env:
          LOGIN: ${{ secrets.REGISTRY_USER || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          docker login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          helm registry login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          for tag in "$VERSION" "$VERSION-etcd"; do
            docker buildx imagetools create --tag "$IMAGE:$tag" "$IMAGE:$tag"-{amd64,arm64}
          done
          sed -i "s|^  repository: raft-node$|  repository: $IMAGE|" deploy/helm/values.yaml
          helm package deploy/helm --version "$VERSION" --app-version "$VERSION" --destination out
          helm push "out/raft-node-$VERSION.tgz" "oci://$REGISTRY/charts"
      - name: Release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd out && sha256sum -- *) >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes out/* SHA256SUMS
