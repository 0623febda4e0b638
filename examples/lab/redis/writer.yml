# raft-drill lab run --options writer.yml
compose: compose.yml
service: redis1,redis2,redis3
client: tools
writer: python3 /writer.py
read: redis-cli -e -h $LAB_HOST lrange orders 0 -1
