# veilgrid on Debian, for amd64 and arm64:  podman build -t veilgrid -f Containerfile .
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS base
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3 ca-certificates \
    && rm -rf /var/lib/apt/lists/*

FROM base AS build
RUN apt-get update && apt-get install --yes --no-install-recommends python3-venv
COPY pyproject.toml README.md LICENSE /source/
COPY src /source/src
COPY docs /source/docs
COPY scenarios /source/scenarios
RUN python3 -m venv /opt/veilgrid \
    && /opt/veilgrid/bin/pip install --no-cache-dir '/source[mqtt,home-assistant,invoices]'

FROM base
COPY --from=build /opt/veilgrid /opt/veilgrid
ENV PATH=/opt/veilgrid/bin:$PATH
CMD ["veilgrid", "--help"]
