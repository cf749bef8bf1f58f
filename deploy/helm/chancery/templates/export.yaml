{{- define "chancery.export" -}}
{{- $export := .Values.export -}}
{{ omit (include "chancery.pod" . | fromYaml) "restartPolicy" | toYaml }}
automountServiceAccountToken: false
enableServiceLinks: false
containers:
  - name: export
    {{- omit (include "chancery.container" . | fromYaml) "resources" | toYaml | nindent 4 }}
    resources: {{ $export.resources | default dict | toJson }}
    args:
      - export
      - {{ $export.s3 | default (empty $export.volumeClaim | ternary "-" "/history") | quote }}
      - --state=/var/lib/chancery-export
      - --profile=/etc/chancery/profile
      - --endpoint=chancery.{{ .Release.Namespace }}.svc:7411
      - --health-listen=0.0.0.0:7445
      - --log-format=json
      {{- range $export.args }}
      - {{ quote . }}
      {{- end }}
    {{- with $export.envSecret }}
    envFrom:
      - secretRef:
          name: {{ quote . }}
    {{- end }}
    ports:
      - name: health
        containerPort: 7445
    livenessProbe:
      httpGet:
        port: health
        path: /healthz
      timeoutSeconds: 5
      failureThreshold: 6
    volumeMounts:
      - name: state
        mountPath: /var/lib/chancery-export
      - name: profile
        mountPath: /etc/chancery/profile
        readOnly: true
      {{- if $export.volumeClaim }}
      - name: history
        mountPath: /history
      {{- end }}
volumes:
  - name: profile
    secret:
      secretName: {{ $export.profileSecret | default "chancery-backup" | quote }}
      defaultMode: 0440
  {{- with $export.volumeClaim }}
  - name: history
    persistentVolumeClaim:
      claimName: {{ quote . }}
  {{- end }}
{{- end }}
{{- $export := .Values.export | default dict }}
{{- $destinations := list $export.s3 $export.volumeClaim $export.stdout | compact }}
{{- if gt (len $destinations) 1 }}
  {{- fail "set only one of export.s3, export.volumeClaim and export.stdout" }}
{{- end }}
{{- if $destinations }}
# A StatefulSet never runs two exporters at once, and keeps the saved position when it is deleted.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chancery-export
  namespace: {{ .Release.Namespace }}
spec:
  replicas: 1
  serviceName: chancery-export
  # With the default policy, an upgrade would not replace a pod that fails because of its settings.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery-export
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery-export
    spec:
      {{- mergeOverwrite (include "chancery.export" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) | toYaml | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOncePod]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: 1Gi
---
apiVersion: v1
kind: Service
metadata:
  name: chancery-export
  namespace: {{ .Release.Namespace }}
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: chancery-export
  ports:
    - name: health
      port: 7445
      targetPort: health
{{- end }}
