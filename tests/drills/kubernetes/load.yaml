# Mints 50 tokens a second through the Service, over connections that stay open for 20 s.
apiVersion: v1
kind: Pod
metadata: { name: load }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  securityContext: { runAsNonRoot: true, runAsUser: 7411, fsGroup: 7411, seccompProfile: { type: RuntimeDefault } }
  initContainers:
    - name: shell
      image: busybox:1.37-musl
      command: [cp, /bin/busybox, /tools/sh]
      securityContext: &confined { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts:
        - { name: tools, mountPath: /tools }
  containers:
    - name: load
      image: registry.example.org/chancery:client
      command:
        - /tools/sh
        - -c
        - |
          while :; do
            chancery bench mint --profile /profile --endpoint chancery.chancery.svc:7411 --output json \
              --rate 50 --connections 6 --for 20s --warm-up 0s
            echo "end $?"
          done
      securityContext: *confined
      volumeMounts:
        - { name: tools, mountPath: /tools }
        - { name: profile, mountPath: /profile }
  volumes:
    - { name: tools, emptyDir: {} }
    - { name: profile, secret: { secretName: load, defaultMode: 0440 } }
