# Runs one server: `docker run -v lessor:/data -p 7411:7411 -e LESSOR_SECRET lessor`, which waits for `lessor init` on an
# empty volume; see docs/operations/one-server.md. With LESSOR_NODE_ID and LESSOR_CLUSTER, it runs a member of that
# cluster. Any other command works too: `docker run lessor status ...`.
FROM python:3.15-slim-bookworm

ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore

# Install the dependencies in their own layer, because they change less often than the source.
WORKDIR /build
COPY pyproject.toml ./
RUN python -c "import tomllib; project = tomllib.load(open('pyproject.toml', 'rb'))['project']; \
    extras = project['optional-dependencies']; \
    print(*project['dependencies'], *extras['server'], *extras['web'], *extras['postgresql'], sep='\n')" > requirements.txt \
    && pip install -r requirements.txt

COPY . ./
RUN pip install '.[server,web,postgresql]' && rm -rf /build

COPY deploy/docker/healthcheck.sh /usr/local/bin/lessor-healthcheck

# Run as a user that can access only its data and keys. Named volumes inherit the owner of these directories.
RUN useradd --system --uid 10001 --no-create-home lessor && install -d -o lessor -g lessor /data /keys
USER lessor
WORKDIR /data
VOLUME /data

# Listen on all interfaces, with IPv4 and IPv6, so that the node is reachable from outside the container.
ENV LESSOR_DATA=/data LESSOR_BIND=*
# The client port, followed by the proposer, acceptor, learner and event feed ports.
EXPOSE 7411 7412 7413 7414 7415

# /dev/shm is writable even in a read-only container, and is empty at each start. The start period ends with the first
# success. It is as long as a node may take to open its data.
ENV LESSOR_HEALTH_FILE=/dev/shm/lessor-health
HEALTHCHECK --interval=10s --timeout=10s --start-period=15m CMD ["sh", "/usr/local/bin/lessor-healthcheck"]

# The kernel discards a signal for PID 1 unless it is handled or blocked, so block SIGTERM until lessor handles it.
ENTRYPOINT ["env", "--block-signal=TERM", "lessor"]
CMD ["serve"]
