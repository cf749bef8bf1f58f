{{- define "chancery.discovery" -}}
{{- $discovery := .Values.discovery -}}
{{ omit (include "chancery.pod" . | fromYaml) "restartPolicy" | toYaml }}
automountServiceAccountToken: false
enableServiceLinks: false
containers:
  - name: discovery
    {{- include "chancery.container" . | nindent 4 }}
    args:
      - discovery
      - publish
      - {{ quote $discovery.s3 }}
      - --watch
      - --profile=/etc/chancery/profile
      - --endpoint=chancery.{{ .Release.Namespace }}.svc:7411
    {{- with $discovery.envSecret }}
    envFrom:
      - secretRef:
          name: {{ quote . }}
    {{- end }}
    volumeMounts:
      - name: profile
        mountPath: /etc/chancery/profile
        readOnly: true
volumes:
  - name: profile
    secret:
      secretName: {{ $discovery.profileSecret | default "chancery-backup" | quote }}
      defaultMode: 0440
{{- end }}
{{- if (.Values.discovery).s3 }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chancery-discovery
  namespace: {{ .Release.Namespace }}
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-discovery
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-discovery
    spec:
      {{- mergeOverwrite (include "chancery.discovery" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) | toYaml | nindent 6 }}
{{- end }}
