# Three cosigners, each on a separate host. To load the home directories, see README.md.
apiVersion: v1
kind: Service
metadata:
  name: cosigner
  labels: { app.kubernetes.io/name: cosigner }
spec:
  # Gives each cosigner a DNS name: cosigner-1.cosigner, cosigner-2.cosigner, cosigner-3.cosigner.
  clusterIP: None
  # Cosigners must be able to resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: cosigner }
  ports:
    - { name: peers, port: 2222 }
    - { name: ops, port: 2223 }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cosigner
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: cosigner } }
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: { matchLabels: { app.kubernetes.io/name: cosigner } } }]
      ports: [{ port: 2222 }]
    # Allow health checks, status and metrics from anywhere in the Kubernetes cluster.
    - from: [{ namespaceSelector: {} }]
      ports: [{ port: 2223 }]
---
# Evict only one cosigner at a time, and only while the other two are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cosigner
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: cosigner } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cosigner
  labels: { app.kubernetes.io/name: cosigner }
spec:
  serviceName: cosigner
  replicas: 3
  ordinals: { start: 1 }
  # New cosigners wait for each other. If the pods started in order, the first would never become ready.
  podManagementPolicy: Parallel
  # RollingUpdate could replace one cosigner while another is down.
  updateStrategy: { type: OnDelete }
  selector: { matchLabels: { app.kubernetes.io/name: cosigner } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: cosigner }
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app.kubernetes.io/name: cosigner } }
      automountServiceAccountToken: false
      # Service links would add COSIGNER_* environment variables, and cosigner uses that prefix for its settings.
      enableServiceLinks: false
      # Allows in-flight signing requests to finish.
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: cosigner
          image: REGISTRY/cosigner:VERSION
          env:
            # A subdirectory, because the volume's root may be world-writable, as with k3s. If the root itself
            # is a home directory, cosigner uses that instead.
            - { name: COSIGNER_HOME, value: /var/lib/cosigner/home }
            - { name: COSIGNER_OPS_LISTEN, value: "0.0.0.0:2223" }
            # Keeps the pod running while its cosigner is stopped, so that recovery commands work with kubectl exec.
            - { name: COSIGNER_SUPERVISE, value: "true" }
          ports:
            - { name: peers, containerPort: 2222 }
            - { name: ops, containerPort: 2223 }
          livenessProbe:
            httpGet: { path: /livez, port: ops }
            periodSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: ops }
            periodSeconds: 2
            failureThreshold: 2
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: home, mountPath: /var/lib/cosigner }
            - { name: memory, mountPath: /run }
            - { name: secrets, mountPath: /etc/cosigner, readOnly: true }
      volumes:
        # Holds the boot record, so that a container restarted in the same pod can verify that its disk was not
        # rolled back.
        - name: memory
          emptyDir: { medium: Memory, sizeLimit: 4Mi }
        # For a whole key or a PIN. Refer to them in cosigner.toml as /etc/cosigner/NAME. Key shares are stored in
        # the home directory instead.
        - name: secrets
          secret: { secretName: cosigner, defaultMode: 0400, optional: true }
  volumeClaimTemplates:
    - metadata: { name: home }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
