# The image of one replica. The build context is the root of the repository, from which lessor is installed.
FROM python:3.15-slim-bookworm

ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore

COPY . /build
RUN pip install '/build[server]' 'fastapi>=0.130,<1' 'uvicorn>=0.50,<1' && rm -rf /build

# A named volume takes its owner from this directory.
RUN useradd --system --uid 10001 --no-create-home app && install -d -o app -g app /data
USER app
WORKDIR /app
# With an empty host, uvicorn listens on all interfaces, in each address family that the machine has.
CMD ["uvicorn", "app:app", "--host", "", "--port", "8000"]
