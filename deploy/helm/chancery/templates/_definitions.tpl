{{- /* With `helm upgrade --reuse-values`, values that an earlier chart lacked have no defaults. */ -}}

{{- define "chancery.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "chancery.admits" -}}
{{ kindIs "invalid" .Values.admit.enabled | ternary (not (empty (.Values.cluster).trustDomain)) .Values.admit.enabled }}
{{- end }}

{{- /* The security contexts and resources of the Jobs' pods and containers. */ -}}
{{- define "chancery.pod" -}}
restartPolicy: OnFailure
securityContext:
  runAsNonRoot: true
  runAsUser: 7411
  runAsGroup: 7411
  fsGroup: 7411
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "chancery.container" -}}
image: {{ include "chancery.image" . | quote }}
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
{{- end }}

{{- /* The value `pod` for pods other than nodes. The nodes' anti-affinity would keep them off every machine that has a node. */ -}}
{{- define "chancery.auxiliaryPod" }}
{{- $pod := deepCopy (.Values.pod | default dict) }}
{{- with $pod.affinity }}{{ $_ := unset . "podAntiAffinity" }}{{ end }}
{{- toYaml $pod }}
{{- end }}

{{- /* The line of node.toml that moves clients to a pool's new replicas, unless the value `settings` has that key. */ -}}
{{- define "chancery.connectionMaxAge" }}
{{- if and (.Values.pool).enabled (not (regexMatch `(?m)^\s*connection_max_age_seconds\b` .Values.settings)) -}}
connection_max_age_seconds = 300
{{ end }}
{{- end }}
