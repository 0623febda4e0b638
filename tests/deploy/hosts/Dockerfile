# A Debian host with systemd, ssh, and a user who may use sudo. All hosts have the same ssh keys.
FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends \
      curl dbus iproute2 openssh-server openssl sudo systemd \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --create-home --shell /bin/bash --password '*' admin \
 && echo 'admin ALL=NOPASSWD: ALL' > /etc/sudoers.d/admin

USER admin
WORKDIR /home/admin
RUN ssh-keygen -q -t ed25519 -N '' -f /home/admin/.ssh/id_ed25519 \
 && cp .ssh/id_ed25519.pub .ssh/authorized_keys \
 && echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > .ssh/known_hosts

# systemd must write to the container's control groups, which docker mounts read-only.
USER root
ENV container=docker
CMD findmnt --noheadings --list --output TARGET --types cgroup,cgroup2 \
  | xargs --max-args 1 mount --options remount,bind,rw \
 && mount --make-rshared / \
 && exec /lib/systemd/systemd
