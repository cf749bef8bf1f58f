apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chancery
spec:
  replicas: 3
  serviceName: chancery-nodes
  # Pods must start in parallel, because no node is ready until a majority is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: chancery
  template:
    metadata:
      labels:
        app.kubernetes.io/name: chancery
        # A pool's replicas have this label too.
        app.kubernetes.io/component: chancery-node
    spec:
      serviceAccountName: chancery
      securityContext:
        runAsNonRoot: true
        runAsUser: 7411
        runAsGroup: 7411
        fsGroup: 7411
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Only a preference, so that the pods also start on a Kubernetes cluster with fewer machines than nodes.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: chancery
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: chancery
      # Must exceed `drain_seconds` plus the duration of the preStop hook, in which a removed node hands over its logs.
      terminationGracePeriodSeconds: 900
      initContainers:
        # On a new volume, creates the node's keys. Reports the join request in the container's termination message.
        - name: request
          image: chancery
          args: [kubernetes, request]
          env: &pod
            - name: CHANCERY_POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: CHANCERY_POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: &small
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 256Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/chancery
            - name: join
              mountPath: /etc/chancery-join
              readOnly: true
        # Unless the node has joined, waits for its join bundle from `chancery kubernetes admit`.
        - name: join
          image: chancery
          args: [kubernetes, join]
          env: *pod
          securityContext: *confined
          resources: *small
          volumeMounts:
            - name: data
              mountPath: /var/lib/chancery
      containers:
        - name: chancery
          image: chancery
          args: [serve, --config, /etc/chancery/node.toml, --log-format, json]
          env: *pod
          ports:
            - name: api
              containerPort: 7411
            - name: peer
              containerPort: 7412
          # Without a quorum, a node is live but not ready. Loading millions of agents at startup can take minutes.
          startupProbe: &alive
            httpGet:
              scheme: HTTPS
              port: api
              path: /livez
            timeoutSeconds: 5
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            <<: *alive
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              scheme: HTTPS
              port: api
              path: /readyz
            timeoutSeconds: 2
            periodSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Waits 5 s for clients to learn that this pod is terminating. If the StatefulSet was scaled down, waits
            # for the node to be removed from the cluster.
            preStop:
              exec:
                command: [chancery, kubernetes, leave]
          securityContext: *confined
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 4Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/chancery
            - name: settings
              mountPath: /etc/chancery
              readOnly: true
            - name: sealing-key
              mountPath: /run/secrets/chancery
              readOnly: true
      volumes:
        - name: join
          configMap:
            name: chancery-join
        - name: settings
          configMap:
            name: chancery
        - name: sealing-key
          secret:
            secretName: chancery-sealing-key
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            storage: 20Gi
