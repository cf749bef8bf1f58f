apiVersion: v1
kind: ServiceAccount
metadata:
  name: chancery
---
# Nodes use TokenReview to check that the pod whose token they received is still running.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: chancery-token-review
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:auth-delegator
subjects:
  - kind: ServiceAccount
    name: chancery
---
# Nodes can write no Kubernetes object.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: chancery
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [chancery-join]
    verbs: [get]
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [chancery]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chancery
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: chancery
subjects:
  - kind: ServiceAccount
    name: chancery
