# The image that `make package` builds, pushed to your registry. The tag defaults to the chart's `appVersion`.
image:
  repository: chancery
  tag: ""

# If `trustDomain` is set, the chart creates a cluster, unless the namespace has one. It stores the root CA's private
# key in the Secret `chancery-ca`: docs/operations/kubernetes-and-compose.md explains the risk, and how to move the key
# out. These values have no effect on an existing cluster.
cluster:
  # Trust domain in every agent's SPIFFE ID, such as example.org. It cannot be changed later.
  trustDomain: ""
  # The `iss` claim of every token. The default is https://chancery.NAMESPACE.svc:7411.
  issuerUrl: ""
  # Name of the first operator.
  operator: admin

# Number of nodes; use an odd number. Lowering it removes nodes from the cluster, except that 0 only stops them.
replicas: 3
# If true, the pods start no node, so that you can migrate the data of an older release with `kubectl exec`.
migration: false
storage:
  size: 20Gi
  # Storage class of the nodes' volumes. If empty, the default class is used.
  className: ""
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 4Gi

# IP addresses or networks from which load balancers and NAT gateways connect, such as `[10.0.4.0/24]`.
sharedAddresses: []
# Lines to append to `node.toml`, such as `snapshot_every = 100000`.
settings: ""
# Extra fields for the spec of the Service that clients use, such as `type: LoadBalancer`.
service: {}
# Extra fields for the pod spec, such as `nodeSelector`, `tolerations` or `imagePullSecrets`.
pod: {}

# Runs `chancery kubernetes admit`, which adds, replaces and removes nodes, and renews their certificates. It requires
# the Secrets `chancery-ca` and `chancery-admit`.
admit:
  # true or false. By default, it is enabled if `cluster.trustDomain` is set. With false, the chart creates no cluster.
  enabled: null
  # Space-separated names by which clients outside Kubernetes reach the nodes.
  names: ""

# A replica pool: nodes without a volume or a vote, which the clients' Service also selects. They use `sharedAddresses`,
# `settings` and `pod` too. Enabling it restarts the nodes, with `connection_max_age_seconds = 300` unless `settings`
# has that key. With `admit.enabled=false`, run `chancery kubernetes pool` yourself to create or resize the pool.
pool:
  enabled: false
  # The networks of the pods' IP addresses, such as `[10.244.0.0/16]`. Required. No replica can join from elsewhere.
  networks: []
  # At most 64. The pool's --max-size is three times as much, up to 128, because terminating and dead pods count too.
  maxReplicas: 10
  # How long a silent replica stays a member, from 5s to 1h.
  removeAfter: 5m
  # A HorizontalPodAutoscaler, which needs the metrics API. With false, scale the Deployment `chancery-pool` yourself or
  # with another autoscaler: the chart never sets its `replicas`.
  autoscaler: true
  minReplicas: 1
  # The autoscaler's target, in percent of the CPU request.
  targetCpuPercent: 60
  # If empty, those of the nodes.
  resources: {}

# A CronJob that backs up the cluster, with the auditor's profile in the Secret `chancery-backup`.
backup:
  # The contents of `backup.pub`, from `chancery backup key`. Setting it enables the CronJob.
  publicKey: ""
  schedule: "0 * * * *"
  # Set one destination: an existing PersistentVolumeClaim, or a location such as s3://backups/chancery/.
  volumeClaim: ""
  s3: ""
  # For S3, a Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and so on.
  envSecret: ""

# Keeps a published copy of the JWKS current: see docs/guides/short-lived-credentials.md.
discovery:
  # A location such as s3://issuer. Setting it enables the Deployment.
  s3: ""
  # A Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and so on.
  envSecret: ""
  # A Secret with an operator's profile. The default is the auditor's profile that the chart creates.
  profileSecret: chancery-backup

# Exports calls, mints and the audit log: see docs/operations/export.md.
export:
  # Set one destination to enable the exporter: a location such as s3://audit/chancery, an existing
  # PersistentVolumeClaim, or the pod's standard output.
  s3: ""
  volumeClaim: ""
  stdout: false
  # For S3, a Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and so on.
  envSecret: ""
  # A Secret with an auditor's profile. The default is the one that the chart creates.
  profileSecret: chancery-backup
  # More options of `chancery export`, such as `--format=jsonl`.
  args: []
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
    limits:
      memory: 512Mi

# Gateways, through which agents call outside APIs: see docs/operations/gateway.md.
gateway:
  enabled: false
  replicas: 2
  # Existing Secrets with the files of the directory that `chancery gateway init` wrote, and of its `sealing-keys`.
  secret: chancery-gateway
  sealingKeysSecret: chancery-gateway-keys
  # How long a terminating pod lets requests in progress finish. An idle pod exits at once.
  drainSeconds: 660
  # More options of `chancery gateway run`, such as `--allow-network=10.20.0.0/16`.
  args: []
  # Environment variables as in a container's spec, such as HTTPS_PROXY.
  env: []
  # A ConfigMap whose key `ca.pem` has more root certificates for upstream servers.
  upstreamCaConfigMap: ""
  # The TCP ports that the NetworkPolicy opens for upstream servers and an outbound proxy.
  egressPorts: [443]
  # The NetworkPolicy peers that may read the metrics. By default, the pods of this namespace may.
  metricsFrom: []
  # Extra fields for the spec of the Service that agents use.
  service: {}
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 2Gi
