# The compose cluster with an archive in a directory that all members mount (docs/archive.md).

x-archive: &archive
  environment:
    RAFT_ARCHIVE_URL: /archive
  volumes: ["archive:/archive"]

services:
  node1: *archive
  node2: *archive
  node3: *archive
  node4: *archive
  node5: *archive
  # A replica may be promoted, and then lead.
  replica: *archive

volumes:
  # External, so that `down --volumes` deletes the members' data and keeps the archive.
  archive:
    name: raft_archive
    external: true
