# Limits the pods with the label `chancery-agent: "true"` to Chancery's nodes and gateways, the cluster's DNS and the
# services that you list.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: chancery-agents, namespace: prod }
spec:
  podSelector: { matchLabels: { chancery-agent: "true" } }
  policyTypes: [Ingress, Egress] # no ingress rule, because responses could carry data out
  egress:
  - to:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: chancery } }
      podSelector: { matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [chancery, chancery-pool] }] }
    ports: [{ port: 7411 }]
  - to:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: chancery } }
      podSelector: { matchLabels: { app.kubernetes.io/name: chancery-gateway } }
    ports: [{ port: 7443 }]
  - to:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: kube-system } }
      podSelector: { matchLabels: { k8s-app: kube-dns } }
    ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
  - to: # services that check Chancery's tokens
    - podSelector: { matchLabels: { app: ledger } }
