# Builds the image without a Rust toolchain on the host:
#   docker build -f deploy/Dockerfile -t holdfast:local .
# With a toolchain, deploy/build-image is quicker and needs nothing from a registry.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN deploy/build-binary

FROM scratch
COPY --from=build /src/target/dist/holdfast /holdfast
# For buckets behind HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
ENTRYPOINT ["/holdfast"]
