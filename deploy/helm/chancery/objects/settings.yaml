apiVersion: v1
kind: ConfigMap
metadata:
  name: chancery
data:
  node.toml: |
    # Settings of each node; deploy/package/node.toml describes them all. After a change, run:
    #   kubectl rollout restart statefulset/chancery
    data_dir = "/var/lib/chancery"
    api_listen = "[::]:7411"
    peer_listen = "[::]:7412"
    admin_listen = "127.0.0.1:7413"
    # With a sealing key, the signing keys for ES256 tokens survive a restart of all pods at once.
    sealing_key = "/run/secrets/chancery/sealing-key"
---
# `chancery kubernetes admit` puts the pods' join bundles here. They contain no secrets.
apiVersion: v1
kind: ConfigMap
metadata:
  name: chancery-join
