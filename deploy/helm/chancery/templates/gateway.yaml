{{- define "chancery.gateway" -}}
{{- $gateway := .Values.gateway -}}
{{- $drain := kindIs "invalid" $gateway.drainSeconds | ternary 660 $gateway.drainSeconds | int -}}
automountServiceAccountToken: false
# Otherwise Kubernetes injects CHANCERY_… variables for the Service, which could be mistaken for settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  # Gateways run as a different user than the nodes.
  runAsUser: 7443
  runAsGroup: 7443
  fsGroup: 7443
  seccompProfile:
    type: RuntimeDefault
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        app.kubernetes.io/name: chancery-gateway
# The preStop hook, the drain or an OAuth refresh, and time to report the last calls.
terminationGracePeriodSeconds: {{ add 5 (max $drain 165) 15 }}
containers:
  - name: gateway
    image: {{ include "chancery.image" . | quote }}
    args:
      - gateway
      - run
      - /etc/chancery/gateway
      - --sealing-keys=/etc/chancery/sealing-keys
      - --endpoint=chancery.{{ .Release.Namespace }}.svc:7411
      - --listen=0.0.0.0:7443
      - --health-listen=0.0.0.0:7444
      - --drain-timeout={{ $drain }}s
      - --log-format=json
      {{- if $gateway.upstreamCaConfigMap }}
      - --upstream-ca=/etc/chancery/upstream/ca.pem
      {{- end }}
      {{- range $gateway.args }}
      - {{ quote . }}
      {{- end }}
    env:
      - name: STATE_DIRECTORY
        value: /var/lib/chancery-gateway-state
      {{- range $gateway.env }}
      - {{ toJson . }}
      {{- end }}
    ports:
      - name: gateway
        containerPort: 7443
      - name: health
        containerPort: 7444
    # Without the cluster, a gateway is live but not ready.
    livenessProbe:
      httpGet:
        port: health
        path: /healthz
      timeoutSeconds: 5
      periodSeconds: 10
      failureThreshold: 6
    readinessProbe:
      httpGet:
        port: health
        path: /readyz
      timeoutSeconds: 2
      periodSeconds: 2
      failureThreshold: 2
    lifecycle:
      # The pod accepts connections until the Service has stopped routing to it.
      preStop:
        sleep:
          seconds: 5
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    resources: {{ $gateway.resources | default dict | toJson }}
    volumeMounts:
      - name: state
        mountPath: /var/lib/chancery-gateway-state
      - name: profile
        mountPath: /etc/chancery/gateway
        readOnly: true
      - name: sealing-keys
        mountPath: /etc/chancery/sealing-keys
        readOnly: true
      {{- if $gateway.upstreamCaConfigMap }}
      - name: upstream-ca
        mountPath: /etc/chancery/upstream
        readOnly: true
      {{- end }}
volumes:
  # The gateway saves the addresses of the cluster's nodes here.
  - name: state
    emptyDir: {}
  # The default mode is world-readable, and Chancery refuses such keys.
  - name: profile
    secret:
      secretName: {{ $gateway.secret | default "chancery-gateway" | quote }}
      defaultMode: 0440
  - name: sealing-keys
    secret:
      secretName: {{ $gateway.sealingKeysSecret | default "chancery-gateway-keys" | quote }}
      defaultMode: 0440
  {{- with $gateway.upstreamCaConfigMap }}
  - name: upstream-ca
    configMap:
      name: {{ quote . }}
  {{- end }}
{{- end }}
{{- define "chancery.gatewayService" -}}
selector:
  app.kubernetes.io/name: chancery-gateway
ports:
  - name: gateway
    port: 7443
    targetPort: gateway
{{- end }}
{{- $gateway := .Values.gateway | default dict }}
{{- if $gateway.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chancery-gateway
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ kindIs "invalid" $gateway.replicas | ternary 2 $gateway.replicas }}
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-gateway
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-gateway
    spec:
      {{- mergeOverwrite (include "chancery.gateway" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) | toYaml | nindent 6 }}
---
apiVersion: v1
kind: Service
metadata:
  name: chancery-gateway
  namespace: {{ .Release.Namespace }}
spec:
  {{- mergeOverwrite (include "chancery.gatewayService" . | fromYaml) ($gateway.service | default dict) | toYaml | nindent 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chancery-gateway
  namespace: {{ .Release.Namespace }}
spec:
  maxUnavailable: 1
  # A gateway that is not registered or cannot reach the cluster must not block `kubectl drain`.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-gateway
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chancery-gateway
  namespace: {{ .Release.Namespace }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: chancery-gateway
  policyTypes: [Ingress, Egress]
  ingress:
    # Agents may connect from anywhere, because they authenticate with their tokens.
    - ports:
        - port: gateway
    - from: {{ $gateway.metricsFrom | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        - port: health
  egress:
    - to:
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [chancery, chancery-pool]
      ports:
        - port: api
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    - ports:
        {{- range $gateway.egressPorts | default (list 443) }}
        - port: {{ . }}
        {{- end }}
{{- end }}
