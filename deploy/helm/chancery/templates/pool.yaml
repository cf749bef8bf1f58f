{{- /* A replica's pod has the service account, security contexts, ports and probes of a node's pod. */ -}}
{{- define "chancery.pool" -}}
{{- $node := (.Files.Get "objects/statefulset.yaml" | fromYaml).spec.template.spec -}}
{{ pick $node "serviceAccountName" "securityContext" | toYaml }}
enableServiceLinks: false
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        app.kubernetes.io/name: chancery-pool
# The preStop hook, the drain (45 s by default), and time to hand over the issuance log.
terminationGracePeriodSeconds: 300
containers:
  - name: chancery
    image: {{ include "chancery.image" . | quote }}
    args:
      - pool
      - serve
      - --secret=/run/secrets/chancery/pool.secret
      - --dir=/var/lib/chancery
      - --address=$(POD_IP)
      - --config=/etc/chancery/node.toml
      - --log-format=json
    env:
      - name: POD_IP
        valueFrom:
          fieldRef:
            fieldPath: status.podIP
    {{- pick (first $node.containers) "ports" "startupProbe" "livenessProbe" "readinessProbe" "securityContext" | toYaml | nindent 4 }}
    lifecycle:
      # The pod accepts connections until the Service has stopped routing to it.
      preStop:
        sleep:
          seconds: 5
    resources: {{ .Values.pool.resources | default .Values.resources | toJson }}
    volumeMounts:
      - name: data
        mountPath: /var/lib/chancery
      - name: settings
        mountPath: /etc/chancery
        readOnly: true
      - name: secret
        mountPath: /run/secrets/chancery
        readOnly: true
volumes:
  # It outlives a crash of the container, after which the replica resumes with its issuance log.
  - name: data
    emptyDir: {}
  - name: settings
    configMap:
      name: chancery
  - name: secret
    secret:
      secretName: chancery-pool
      defaultMode: 0440
{{- end }}
{{- define "chancery.poolSetup" -}}
{{- $pool := .Values.pool -}}
{{ include "chancery.pod" . }}
serviceAccountName: chancery-pool-setup
containers:
  - name: setup
    {{- include "chancery.container" . | nindent 4 }}
    args:
      - kubernetes
      - pool
      - {{ print "--namespace=" .Release.Namespace | quote }}
      - --ca=/work/chancery-ca
      {{- /* A rolling update can double the number of pods, and a dead pod counts until it is removed. */}}
      - --max-size={{ min 128 (mul 3 ($pool.maxReplicas | default 10)) }}
      {{- range $pool.networks | default nil | required "set pool.networks to the pods' networks, such as {10.244.0.0/16}" }}
      - {{ print "--network=" . | quote }}
      {{- end }}
      - {{ $pool.removeAfter | default "5m" | print "--remove-after=" | quote }}
      - {{ .Values.admit.names | default "" | print "--san=" | quote }}
    workingDir: /work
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
    emptyDir:
      medium: Memory
  - name: ca
    secret:
      secretName: chancery-ca
      defaultMode: 0440
  - name: profile
    secret:
      secretName: chancery-admit
      defaultMode: 0440
{{- end }}
{{- $pool := .Values.pool | default dict }}
{{- if $pool.enabled }}
{{- $minReplicas := $pool.minReplicas | default 1 | int }}
{{- $maxReplicas := $pool.maxReplicas | default 10 | int }}
{{- if or (gt $maxReplicas 64) (gt $minReplicas $maxReplicas) }}
  {{- fail "pool.maxReplicas must be between pool.minReplicas and 64" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chancery-pool
  namespace: {{ .Release.Namespace }}
spec:
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-pool
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-pool
        app.kubernetes.io/component: chancery-node
      annotations:
        # Otherwise the emptyDir keeps the Cluster Autoscaler from removing the pod's machine.
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
    spec:
      {{- mergeOverwrite (include "chancery.pool" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) | toYaml | nindent 6 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chancery-pool
  namespace: {{ .Release.Namespace }}
spec:
  maxUnavailable: 25%
  # A replica that cannot join must not block `kubectl drain`.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-pool
{{- if ne (toString $pool.autoscaler) "false" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: chancery-pool
  namespace: {{ .Release.Namespace }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: chancery-pool
  minReplicas: {{ $minReplicas }}
  maxReplicas: {{ $maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: {{ $pool.targetCpuPercent | default 60 }}
{{- end }}
{{- if eq (include "chancery.admits" .) "true" }}
{{- $pod := mergeOverwrite (include "chancery.poolSetup" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: chancery-pool-setup
  namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: chancery-pool-setup
  namespace: {{ .Release.Namespace }}
rules:
  # Kubernetes cannot limit `create` by name. The Job cannot change an existing Secret.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [chancery-pool]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chancery-pool-setup
  namespace: {{ .Release.Namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: chancery-pool-setup
subjects:
  - kind: ServiceAccount
    name: chancery-pool-setup
    namespace: {{ .Release.Namespace }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job is immutable, so every upgrade and every change of the pod spec gives it a new name. The Job
  # then runs again, and replaces a Secret that was deleted.
  name: chancery-pool-setup-{{ .Release.Revision }}-{{ toYaml $pod | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
spec:
  # About eight hours, because the nodes may have to be admitted by hand first.
  backoffLimit: 100
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-pool-setup
    spec:
      {{- toYaml $pod | nindent 6 }}
{{- end }}
{{- end }}
