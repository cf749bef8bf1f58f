{{- /* The objects are those of objects/ and admit/, which kustomize uses too. The values change some of their fields. */ -}}
{{- $image := include "chancery.image" . }}
{{- $namespace := .Release.Namespace }}
{{- $pool := .Values.pool | default dict }}
{{- $maxAge := include "chancery.connectionMaxAge" . }}
{{- range $file, $_ := .Files.Glob (ternary "{admit,objects}/*.yaml" "objects/*.yaml" (eq (include "chancery.admits" .) "true")) }}
{{- range $text := splitList "\n---\n" ($.Files.Get $file) }}
{{- /* Splitting removes the last newline, which belongs to a block scalar such as node.toml. */}}
{{- $object := fromYaml (print $text "\n") }}
{{- if not (has $object.kind (list "Component" "Kustomization")) }}
{{- if eq $object.kind "ClusterRoleBinding" }}
  {{- /* Its name must be unique in the whole Kubernetes cluster. */}}
  {{- $_ := set $object.metadata "name" (printf "%s-token-review" $namespace) }}
  {{- $_ := set (first $object.subjects) "namespace" $namespace }}
{{- else }}
  {{- $_ := set $object.metadata "namespace" $namespace }}
{{- end }}
{{- if eq $object.kind "RoleBinding" }}
  {{- $_ := set (first $object.subjects) "namespace" $namespace }}
{{- end }}
{{- if and (eq $object.kind "ConfigMap") (eq $object.metadata.name "chancery") }}
  {{- $shared := "" }}
  {{- with $.Values.sharedAddresses }}{{ $shared = printf "shared_addresses = %s\n" (toJson .) }}{{ end }}
  {{- $_ := set $object.data "node.toml" (print (get $object.data "node.toml") $shared $maxAge $.Values.settings) }}
{{- else if and (eq $object.kind "Service") (eq $object.metadata.name "chancery") }}
  {{- if $pool.enabled }}
    {{- $_ := set $object.spec "selector" (dict "app.kubernetes.io/component" "chancery-node") }}
  {{- end }}
  {{- $_ := mergeOverwrite $object.spec $.Values.service }}
{{- else if eq $object.kind "Deployment" }}
  {{- $pod := $object.spec.template.spec }}
  {{- $admit := first $pod.containers }}
  {{- $_ := set $admit "image" $image }}
  {{- $_ := set (last $admit.env) "value" $.Values.admit.names }}
  {{- $_ := mergeOverwrite $pod (include "chancery.auxiliaryPod" $ | fromYaml) }}
{{- else if eq $object.kind "StatefulSet" }}
  {{- $_ := set $object.spec "replicas" $.Values.replicas }}
  {{- with $maxAge }}
    {{- /* Nodes read their settings only when they start, and a changed annotation restarts them. */}}
    {{- $_ := set $object.spec.template.metadata "annotations" (dict "chancery/settings" (trim .)) }}
  {{- end }}
  {{- $pod := $object.spec.template.spec }}
  {{- $node := first $pod.containers }}
  {{- $_ := set $node "image" $image }}
  {{- $_ := set $node "resources" $.Values.resources }}
  {{- if $.Values.migration }}
    {{- $_ := set $node "args" (list "kubernetes" "wait") }}
    {{- range list "startupProbe" "livenessProbe" "readinessProbe" "lifecycle" }}
      {{- $_ := unset $node . }}
    {{- end }}
  {{- end }}
  {{- range $pod.initContainers }}
    {{- $_ := set . "image" $image }}
  {{- end }}
  {{- $_ := mergeOverwrite $pod $.Values.pod }}
  {{- $claim := (first $object.spec.volumeClaimTemplates).spec }}
  {{- $_ := set $claim.resources.requests "storage" $.Values.storage.size }}
  {{- with $.Values.storage.className }}
    {{- $_ := set $claim "storageClassName" . }}
  {{- end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}
