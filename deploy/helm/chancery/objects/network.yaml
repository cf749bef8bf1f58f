apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chancery
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: chancery
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients may connect from anywhere, because they authenticate with their keys.
    - ports:
        - port: api
    - from: &nodes
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: chancery
      ports:
        - port: peer
  egress:
    - to: *nodes
      ports:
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
