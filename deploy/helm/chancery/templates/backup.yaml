{{- define "chancery.backup" -}}
{{- $backup := .Values.backup -}}
{{ include "chancery.pod" . }}
automountServiceAccountToken: false
containers:
  - name: backup
    {{- include "chancery.container" . | nindent 4 }}
    args:
      - backup
      - create
      - {{ $backup.s3 | default "/backups/" | quote }}
      - --for=/etc/chancery/key/backup.pub
      - --profile=/etc/chancery/profile
      - --endpoint=chancery.{{ .Release.Namespace }}.svc:7411
    {{- with $backup.envSecret }}
    envFrom:
      - secretRef:
          name: {{ quote . }}
    {{- end }}
    volumeMounts:
      - name: key
        mountPath: /etc/chancery/key
        readOnly: true
      - name: profile
        mountPath: /etc/chancery/profile
        readOnly: true
      {{- if $backup.volumeClaim }}
      - name: backups
        mountPath: /backups
      {{- end }}
volumes:
  - name: key
    configMap:
      name: chancery-backup
  - name: profile
    secret:
      secretName: chancery-backup
      defaultMode: 0440
  {{- with $backup.volumeClaim }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ quote . }}
  {{- end }}
{{- end }}
{{- $backup := .Values.backup | default dict }}
{{- if or $backup.publicKey $backup.volumeClaim $backup.s3 }}
{{- if eq (empty $backup.volumeClaim) (empty $backup.s3) }}
  {{- fail "set exactly one of backup.volumeClaim and backup.s3" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: chancery-backup
  namespace: {{ .Release.Namespace }}
data:
  backup.pub: {{ required "set backup.publicKey: --set-file backup.publicKey=backup.pub" $backup.publicKey | quote }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: chancery-backup
  namespace: {{ .Release.Namespace }}
spec:
  schedule: {{ $backup.schedule | default "0 * * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup that hangs must not block the later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: chancery-backup
        spec:
          {{- mergeOverwrite (include "chancery.backup" . | fromYaml) (include "chancery.auxiliaryPod" . | fromYaml) | toYaml | nindent 10 }}
{{- end }}
