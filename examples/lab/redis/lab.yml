# raft-drill lab run --options lab.yml
compose: compose.yml
service: redis1,redis2,redis3
write: redis-cli -e rpush orders $LAB_NUMBER
read: redis-cli -e lrange orders 0 -1
