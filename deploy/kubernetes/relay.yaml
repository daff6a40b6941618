# A node with a relay as its sidecar. Add the relay to your node's own manifest in this way. See README.md.
apiVersion: v1
kind: Service
metadata:
  name: cosigner-relay
spec:
  # The node cannot start, and so cannot become ready, until the cosigners have reached the relay.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: node }
  ports:
    - { name: cosigners, port: 26660 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: node
spec:
  serviceName: node
  replicas: 1
  selector: { matchLabels: { app.kubernetes.io/name: node } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: node }
    spec:
      # Service links would add COSIGNER_* environment variables, and cosigner uses that prefix for its settings.
      enableServiceLinks: false
      securityContext: { fsGroup: 65532 }
      initContainers:
        - name: relay
          image: REGISTRY/cosigner:VERSION
          # Makes this a sidecar, which starts before the node and stops after it. Needs Kubernetes 1.29.
          restartPolicy: Always
          args: [relay, start, --config, /etc/cosigner-relay/relay.toml]
          env:
            - { name: STATE_DIRECTORY, value: /var/lib/cosigner-relay }
          ports:
            - { name: cosigners, containerPort: 26660 }
            - { name: relay-ops, containerPort: 2224 }
          # Do not use /readyz as a startup probe. It waits for the node, which waits for this container.
          livenessProbe:
            httpGet: { path: /livez, port: relay-ops }
            periodSeconds: 2
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 128Mi }
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: relay, mountPath: /etc/cosigner-relay, readOnly: true }
            - { name: relay-state, mountPath: /var/lib/cosigner-relay }
      containers:
        - name: node
          image: REGISTRY/NODE:VERSION
          args: [start, --priv_validator_laddr, "tcp://127.0.0.1:26659"]
      volumes:
        - name: relay
          secret: { secretName: cosigner-relay, defaultMode: 0400 }
        - name: relay-state
          emptyDir: {}
