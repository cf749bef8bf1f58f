apiVersion: v1
kind: ServiceAccount
metadata:
  name: chancery-admit
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: chancery-admit
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [chancery-join]
    verbs: [get, patch]
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [chancery]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chancery-admit
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: chancery-admit
subjects:
  - kind: ServiceAccount
    name: chancery-admit
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chancery-admit
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-admit
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-admit
    spec:
      serviceAccountName: chancery-admit
      securityContext:
        runAsNonRoot: true
        runAsUser: 7411
        runAsGroup: 7411
        fsGroup: 7411
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: admit
          image: chancery
          args: [kubernetes, admit, --watch, --namespace=$(NAMESPACE), --san=$(NAMES)]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Space-separated names by which clients outside Kubernetes reach the nodes.
            - name: NAMES
              value: ""
          workingDir: /work
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
            limits:
              memory: 256Mi
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: ca
              mountPath: /work/chancery-ca
              readOnly: true
            - name: profile
              mountPath: /work/chancery-profile
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: ca
          secret:
            secretName: chancery-ca
            defaultMode: 0440
        - name: profile
          secret:
            secretName: chancery-admit
            defaultMode: 0440
