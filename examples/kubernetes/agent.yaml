# An agent whose pods enrol with their service account token as soon as they start. The sidecar gets tokens for the
# agent. The ConfigMap contains the output of `chancery platform access`.
apiVersion: v1
kind: ServiceAccount
metadata: { name: helper, namespace: prod }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: helper, namespace: prod }
spec:
  replicas: 2
  selector: { matchLabels: { app: helper } }
  template:
    metadata: { labels: { app: helper, chancery-agent: "true" } }
    spec:
      serviceAccountName: helper
      automountServiceAccountToken: false # the agent does not call the Kubernetes API
      securityContext: # as the Pod Security Standard `restricted` requires
        runAsUser: 7411 # the sidecar serves programs that run as its own user
        runAsGroup: 7411
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      initContainers:
      - name: chancery
        image: chancery
        securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
        restartPolicy: Always # a sidecar: it runs before the agent, and as long as the pod
        args: [workload, --platform, /etc/chancery/cluster.toml, --socket, /run/chancery/workload.sock]
        startupProbe: { exec: { command: [chancery, probe, --socket, /run/chancery/workload.sock] }, periodSeconds: 1 }
        volumeMounts:
        - { name: cluster, mountPath: /etc/chancery }
        - { name: token, mountPath: /var/run/secrets/chancery }
        - { name: socket, mountPath: /run/chancery }
      containers:
      - name: helper
        image: curlimages/curl:8.17.0
        securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
        command: [sh, -c]
        args:
        - |
          ledger=http://ledger.prod
          while sleep 1; do
            answer=$(curl -sS --unix-socket /run/chancery/workload.sock "http://localhost/token?resource=$ledger")
            token=$(echo "$answer" | sed -n 's/.*"access_token":"\([^"]*\)".*/\1/p')
            curl -sS -H "Authorization: Bearer $token" -w '\n' "$ledger/balance"
          done
        volumeMounts:
        - { name: socket, mountPath: /run/chancery }
      volumes:
      - name: cluster
        configMap: { name: chancery }
      - name: token
        projected:
          sources:
          - serviceAccountToken: { path: token, audience: "https://chancery.example" } # the cluster's issuer URL
      - name: socket
        emptyDir: {}
