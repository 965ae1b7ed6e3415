# Three images of one file:
#
#     docker build -t dhp-sidecar .                                    the sidecar
#     docker build -t dhp-sidecar-examples --target examples .        what docker-compose.yml puts around it
#     docker build -t dhp-example-agent --target agent .              an LLM agent, without our package
#
# BASE is any Debian image with Python 3.11 or newer on the PATH as `python`; where there is no registry, a local one.
# Decision 0006 in docs/internals/decisions.md says why things are as they are.
ARG BASE=python:3.13-slim

FROM ${BASE} AS libraries
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /build
COPY requirements.lock requirements-runtime.lock ./
RUN python -m venv --without-pip /opt/dhp \
 && pip --python /opt/dhp/bin/python install -q --no-compile --require-hashes --no-deps -r requirements-runtime.lock

FROM libraries AS builder
# Of the lock with the development tools only what builds the wheel: pip cannot choose from a lock, so awk copies the
# chosen entries, hashes included.
RUN pick() { awk -v only="^($1)==" '/^[^ #]/ { keep = $0 ~ only } keep' requirements.lock; } \
 && pick 'hatchling|packaging|pathspec|pluggy|trove-classifiers' > wheel.lock \
 && pip install -q --require-hashes --no-deps -r wheel.lock
COPY pyproject.toml README.md LICENSE ./
COPY bridge bridge
COPY sidecar sidecar
RUN pip wheel -q --no-deps --no-build-isolation -w dist . \
 && pip --python /opt/dhp/bin/python install -q --no-compile --no-deps dist/*.whl \
 && cp sidecar/launch/sleep /opt/dhp/bin/
# As process 1, the sidecar would lose a stop signal that comes while Python starts.
RUN sed -i '1s|^#!|#!/usr/bin/env -S --block-signal=TERM |' /opt/dhp/bin/dhp-sidecar

# What an agent's container gets through the volume /dhp; see sidecar/launch/bundle.py.
FROM ${BASE} AS bundle
RUN apt-get -qq update && apt-get -qq install --no-install-recommends gcc patchelf
COPY --from=builder /opt/dhp /opt/dhp
RUN /opt/dhp/bin/python -m sidecar.launch.bundle
# A new volume gets the owner and files of /dhp, so an agent can start before its sidecar. Hard links take no room if
# one COPY has both names. A later sidecar removes this runtime; with a workspace, as the agent's user in our group.
WORKDIR /layer
RUN mkdir -p opt/dhp/share && mv /opt/dhp/share/dhp-sidecar opt/dhp/share \
 && rmdir /dhp && cp -al opt/dhp/share/dhp-sidecar /dhp && ln /dhp/runtime-*/attach.so /dhp && mv /dhp . \
 && find dhp -type d -exec chown 10001:10001 {} + -exec chmod 0775 {} +

# Debian's SQLite has the WAL-reset bug (docs/internals/stores.md), so take conda-forge's build of a fixed release,
# by hash. The one for arm64 links to ICU, which needs a newer C++ library than Debian 12 has.
FROM ${BASE} AS sqlite
ARG SQLITE_URL=https://conda.anaconda.org/conda-forge/linux-64/libsqlite-3.54.1-h0737f62_100.conda
ARG SQLITE_SHA256=107ba2f9134b45a6fdaf8d2485f432e3a643fdfaf711a325d0c9139b580b3523
ARG ARM64_PACKAGES_URL=https://conda.anaconda.org/conda-forge/linux-aarch64
RUN apt-get -qq update && apt-get -qq install --no-install-recommends zstd
WORKDIR /sqlite
# On arm64 the loader prefers the system's libraries to /usr/local/lib, but not to this directory below it.
RUN set -e; directory="lib/$(uname -m)-linux-gnu"; mkdir -p "$directory"; \
    take() { \
      python -c 'import sys, urllib.request; urllib.request.urlretrieve(sys.argv[1], "package")' "$1"; \
      echo "$2  package" | sha256sum -c; shift 2; \
      python -m zipfile -e package .; \
      tar --zstd --wildcards --strip-components 1 -C "$directory" -xf pkg-*.tar.zst "$@"; rm pkg-*; \
    }; \
    case "$(uname -m)" in \
      x86_64) take "$SQLITE_URL" "$SQLITE_SHA256" 'lib/libsqlite3.so.*';; \
      aarch64) \
        take "$ARM64_PACKAGES_URL/libsqlite-3.53.4-h399dd60_1.conda" \
          fae75e68e9dbc3c90dcf93d4bae6315f1330c95aaf1404a721e8468266c23475 'lib/libsqlite3.so.*'; \
        take "$ARM64_PACKAGES_URL/icu-78.3-py311h3512406_2.conda" \
          54d921defd947adb58a90e10203d3bfe6c1f209f5f1a1ad2c6a9f7617f2fb59e \
          'lib/libicudata.so.*' 'lib/libicui18n.so.*' 'lib/libicuuc.so.*'; \
        take "$ARM64_PACKAGES_URL/libstdcxx-16.2.0-hef695bb_7.conda" \
          b241a3acfa9cdb1359112864a1241225533c92642de3000d52ae65ef5d3a9786 'lib/libstdc++.so.*';; \
    esac

# Stands for your own image: an agent on the A2A SDK, with its own user and no part of the sidecar.
FROM ${BASE} AS agent
COPY --from=libraries /opt/dhp /opt/venv
ENV PATH=/opt/venv/bin:$PATH
WORKDIR /app
COPY sidecar/tools/demo/accountant.py sidecar/tools/demo/serving.py ./
RUN sed -i 's/^from sidecar.tools.demo import /import /' accountant.py && python -c 'import accountant'
USER 1000:1000
CMD ["python", "accountant.py"]

# What our own images stand on: the base without its installer, and a user that owns nothing but the store.
FROM ${BASE} AS bare
COPY --from=sqlite /sqlite/lib /usr/local/lib
RUN ldconfig \
 && find / -xdev \( -path '*-packages/pip' -o -path '*-packages/pip-*' -o -path '*-packages/setuptools*' \
      -o -path '*-packages/wheel*' -o -path '*-packages/pkg_resources' -o -path '*/python3*/ensurepip' \
      -o -path '*/python-wheels' -o -path '*/bin/pip*' \) -prune -exec rm -rf {} + \
 && echo 'dhp:x:10001:' >> /etc/group \
 && echo 'dhp:x:10001:10001:dhp-sidecar:/nonexistent:/usr/sbin/nologin' >> /etc/passwd \
 && mkdir -m 0770 /var/lib/dhp-sidecar \
 && chown 10001:10001 /var/lib/dhp-sidecar
ENV PATH=/opt/dhp/bin:/usr/local/bin:/usr/local/sbin:/usr/bin:/usr/sbin:/bin:/sbin \
    PYTHONUNBUFFERED=1
STOPSIGNAL SIGTERM

FROM bare AS examples
LABEL org.opencontainers.image.title="dhp-sidecar-examples" \
      org.opencontainers.image.description="Agents, page server and client of the walk in BRIDGE_DEMO.md" \
      org.opencontainers.image.licenses="MIT"
COPY --from=builder /opt/dhp /opt/dhp
WORKDIR /opt/examples
COPY examples examples
# Compiles what is imported and nothing else, the base's own modules too: at run time the file system is read-only.
RUN python -c 'import examples.census, examples.pages, examples.demo.invoice, sidecar.ops.probe'
ENV PYTHONDONTWRITEBYTECODE=1
USER 10001:10001

FROM bare AS sidecar
LABEL org.opencontainers.image.title="dhp-sidecar" \
      org.opencontainers.image.description="A sidecar that makes A2A tasks outlive their agents" \
      org.opencontainers.image.version="0.7.0" \
      org.opencontainers.image.licenses="MIT"
COPY --from=builder /opt/dhp /opt/dhp
COPY --from=bundle /layer /
RUN python -c 'import sidecar.cli, sidecar.main, sidecar.ops.inspect, sidecar.ops.probe, sidecar.ops.client, httpx, httpcore' \
 && python -c 'import sidecar.launch.keeper, sidecar.tools.send'
RUN python -c 'import sqlite3, sidecar.store.sqlite.wal as wal; \
assert not wal.has_reset_bug(), f"SQLite {sqlite3.sqlite_version} has the WAL-reset bug; use a newer BASE"'
# No DHP_SIDECAR_INSECURE here: callers must be authenticated, unless the operator declares the network trusted.
ENV PYTHONDONTWRITEBYTECODE=1 \
    DHP_SIDECAR_HOST=0.0.0.0 \
    DHP_SIDECAR_RECORD__DIRECTORY=/var/lib/dhp-sidecar/record \
    DHP_SIDECAR_STORE=sqlite:////var/lib/dhp-sidecar/journal.db
USER 10001:10001
VOLUME /var/lib/dhp-sidecar
EXPOSE 8470 8472 8473 8474
# Liveness only: a sidecar whose agent is down needs no restart. Load balancers should check `/readyz`.
HEALTHCHECK --interval=10s --timeout=3s --start-period=15s --retries=3 \
  CMD ["python", "-m", "sidecar.ops.probe"]
ENTRYPOINT ["dhp-sidecar"]
CMD ["run"]
