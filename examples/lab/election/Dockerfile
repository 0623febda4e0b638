FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends python3 \
 && rm -rf /var/lib/apt/lists/*
COPY careful.py careless.py /
ENV LISTEN=0.0.0.0 PYTHONUNBUFFERED=1
CMD ["python3", "/careful.py"]
