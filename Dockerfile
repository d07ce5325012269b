# Builds the image with the operator and the agent, for amd64 or arm64. `cargo xtask images` decides what it
# contains. The compiler runs on the builder's own processor, so no emulator is needed.

# The base must be Debian, with rustup, gcc and perl.
ARG RUST_IMAGE=rust:1.95-bookworm

FROM --platform=$BUILDPLATFORM $RUST_IMAGE AS build
ARG TARGETARCH
WORKDIR /source
COPY . .
RUN cargo xtask images --only matriarch:dev --architecture "$TARGETARCH" --out /out \
    && tar --extract --file /out/matriarch.tar --directory /out --wildcards --strip-components=1 '*/layer.tar' \
    && mkdir /image \
    && tar --extract --file /out/layer.tar --directory /image

FROM --platform=linux/$TARGETARCH scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin
USER 65532:65532
WORKDIR /
ENTRYPOINT ["/usr/local/bin/matriarch-operator"]
