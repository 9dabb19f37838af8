# docker build -f deploy/container/Dockerfile -t raft-engine .
FROM python:3.15-slim AS build
# The engine is compiled as in a released wheel. The build fails if it cannot be compiled.
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev
COPY . /src
RUN python -m venv /opt/raft && RAFT_ENGINE_COMPILED=1 /opt/raft/bin/pip install --no-cache-dir /src

FROM python:3.15-slim
COPY --from=build /opt/raft /opt/raft
ENV PATH=/opt/raft/bin:$PATH PYTHONDONTWRITEBYTECODE=1 RAFT_ENGINE_STAY_ON_FULL_DISK=1
RUN useradd --uid 10001 --no-create-home raft && install -d -o raft -m 700 /var/lib/raft
USER 10001
VOLUME /var/lib/raft
EXPOSE 9101 9201
ENTRYPOINT ["raft-engine"]
CMD ["serve", "--exit-on-failure", "--config", "/etc/raft/node.toml"]
