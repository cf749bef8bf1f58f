{{- /* Creates the cluster, unless the namespace has one. */ -}}
{{- define "chancery.init" -}}
{{ include "chancery.pod" . }}
serviceAccountName: chancery-init
containers:
  - name: init
    {{- include "chancery.container" . | nindent 4 }}
    args:
      - kubernetes
      - init
      - --secrets
      - {{ print "--namespace=" .Release.Namespace | quote }}
      - {{ print "--trust-domain=" .Values.cluster.trustDomain | quote }}
      - {{ .Values.cluster.issuerUrl | default (printf "https://chancery.%s.svc:7411" .Release.Namespace) | print "--issuer-url=" | quote }}
      - {{ .Values.cluster.operator | default "admin" | print "--operator=" | quote }}
      - {{ .Values.admit.names | default "" | print "--san=" | quote }}
    volumeMounts:
      - name: tmp
        mountPath: /tmp
volumes:
  - name: tmp
    emptyDir:
      medium: Memory
{{- end }}
{{- if and (.Values.cluster).trustDomain (eq (include "chancery.admits" .) "true") }}
{{- $pod := mergeOverwrite (include "chancery.init" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: chancery-init
  namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: chancery-init
  namespace: {{ .Release.Namespace }}
rules:
  - apiGroups: [""]
    resources: [pods, persistentvolumeclaims]
    verbs: [list]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [chancery-join]
    verbs: [get, patch]
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [chancery]
    verbs: [get]
  # Kubernetes cannot limit `create` by name. The Job cannot change an existing Secret.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [chancery-init, chancery-ca, chancery-profile, chancery-admit, chancery-backup]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [chancery-init]
    verbs: [delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chancery-init
  namespace: {{ .Release.Namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: chancery-init
subjects:
  - kind: ServiceAccount
    name: chancery-init
    namespace: {{ .Release.Namespace }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job is immutable, so its name includes a hash of the pod spec: changed values create a new Job.
  name: chancery-init-{{ toYaml $pod | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-init
    spec:
      {{- toYaml $pod | nindent 6 }}
{{- end }}
