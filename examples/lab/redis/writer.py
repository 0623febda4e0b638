"""Stores each number of its input through one instance, and prints those that were acknowledged."""

import os
import sys

import redis

store = redis.Redis(os.environ["LAB_HOST"], socket_timeout=2)
for line in sys.stdin:
    try:
        store.rpush("orders", int(line))
        print(int(line), flush=True)
    except redis.RedisError as error:
        print(error, file=sys.stderr)
