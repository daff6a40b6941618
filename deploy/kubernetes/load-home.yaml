# Gives access to the volume of cosigner-1, to put its home or a single file there: docs/install.md. Delete it afterwards.
apiVersion: v1
kind: Pod
metadata:
  name: load-cosigner-1
spec:
  # On the machine that has the volume.
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: { matchLabels: { statefulset.kubernetes.io/pod-name: cosigner-1 } }
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    # Leaves the permissions of a home that is already on the volume as they are.
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: load
      # Any image with tar and sleep.
      image: debian:stable-slim
      command: [sleep, infinity]
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: [{ name: home, mountPath: /home }]
  volumes:
    - name: home
      persistentVolumeClaim: { claimName: home-cosigner-1 }
