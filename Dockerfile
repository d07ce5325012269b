# Builds the image with the operator and the agent, for amd64 or arm64. `cargo xtask images` decides what it
# contains. The compiler runs on the builder's own processor, so no emulator is needed.

# The base must be Debian, with rustup, gcc and perl.
ARG RUST_IMAGE=rust:1.100.1-bookworm

FROM --platform=$BUILDPLATFORM $RUST_IMAGE AS build
ARG TARGETARCH
# A mirror of Debian, or a snapshot of it. The image's pgBackRest comes from its suite sid.
ARG DEBIAN_MIRROR=
# How many compilers run at once. Each needs memory, and the default is one for each processor.
ARG CARGO_BUILD_JOBS=default
RUN if [ -n "$DEBIAN_MIRROR" ]; then \
        . /etc/os-release \
        && rm -f /etc/apt/sources.list.d/debian.sources \
        && echo "deb [check-valid-until=no] $DEBIAN_MIRROR $VERSION_CODENAME main" > /etc/apt/sources.list; \
    fi
WORKDIR /source
COPY . .
RUN MATRIARCH_DEBIAN_MIRROR="$DEBIAN_MIRROR" \
    cargo xtask images --only matriarch:dev --architecture "$TARGETARCH" --out /out \
    && tar --extract --file /out/matriarch.tar --directory /out --wildcards --strip-components=1 '*/layer.tar' \
    && mkdir /image \
    && tar --extract --file /out/layer.tar --directory /image

FROM --platform=linux/$TARGETARCH scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin
USER 65532:65532
WORKDIR /
ENTRYPOINT ["/usr/local/bin/matriarch-operator"]
