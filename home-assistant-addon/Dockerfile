# The Supervisor builds this file, with the wheel that `make addon` puts beside it.
FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3-venv ca-certificates \
    && rm -rf /var/lib/apt/lists/*
COPY veilgrid-*.whl /tmp/
RUN python3 -m venv /opt/veilgrid \
    && /opt/veilgrid/bin/pip install --no-cache-dir "$(ls /tmp/veilgrid-*.whl)[home-assistant]"
ENV PATH=/opt/veilgrid/bin:$PATH NUMBA_CACHE_DIR=/data/kernels
# Ingress forwards the requests of users who have logged in to Home Assistant from this address.
CMD ["veilgrid", "home", "/data/home", "--host", "0.0.0.0", "--port", "8383", \
     "--trusted-proxy", "172.30.32.2"]
