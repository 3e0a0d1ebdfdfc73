# An image of a node, built in the root of the repository:
#   docker build -f docs/deploy/Dockerfile -t orbit-net .

FROM python:3.13-slim AS build
WORKDIR /source
COPY constraints.txt pyproject.toml README.md LICENSE ./
COPY orbit_net ./orbit_net
RUN python -m venv --without-pip /opt/orbit-net \
    && pip --python /opt/orbit-net/bin/python install --no-cache-dir -c constraints.txt '.[cli,prometheus]'

FROM python:3.13-slim
COPY --from=build /opt/orbit-net /opt/orbit-net
RUN install -d -m 700 -o 10001 -g 10001 /data
# Your program, instead of this one.
COPY docs/deploy/app.py /srv/
WORKDIR /srv
ENV PATH=/opt/orbit-net/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    LISTEN=0.0.0.0:50051 \
    METRICS=0.0.0.0:9464 \
    DATA=/data/node
# By number, so that Kubernetes can see that it is not root. Nothing is written outside of /data.
USER 10001:10001
VOLUME /data
EXPOSE 50051 9464
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s \
    CMD ["orbit-net", "health", "--plaintext", "127.0.0.1:50051"]
CMD ["python", "app.py"]
