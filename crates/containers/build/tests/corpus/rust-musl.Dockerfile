FROM rust:1.75-alpine3.19 as build
RUN apk add --no-cache musl-dev openssl-dev
WORKDIR /build
COPY Cargo.toml Cargo.lock ./
RUN mkdir src && echo 'fn main() {}' > src/main.rs && cargo build --release; rm -f target/release/deps/app*
COPY src src
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=target-$TARGETARCH,target=/build/target,sharing=private \
    cargo build --release && cp target/release/app /app
FROM scratch
COPY --from=build --link /app /app
CMD ["/app"]
