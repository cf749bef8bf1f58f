apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chancery
spec:
  podSelector: &nodes
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [chancery, chancery-pool]
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients may connect from anywhere, because they authenticate with their keys.
    - ports:
        - port: api
    - from:
        - podSelector: *nodes
      ports:
        - port: peer
  egress:
    # A pool's replica asks to join at the API port.
    - to:
        - podSelector: *nodes
      ports:
        - port: api
        - port: peer
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    # For the Kubernetes API server, and for fetching identity providers' public keys.
    - ports:
        - port: 443
        - port: 6443
    # For traces (OTLP over gRPC).
    - ports:
        - port: 4317
