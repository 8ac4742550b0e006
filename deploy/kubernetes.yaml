# A three-node cluster. docs/operating/deploying.md explains how to install it.
# Create the Secret `sos` and set `image` before you apply this file.
apiVersion: v1
kind: Service
metadata:
  name: sos-nodes
spec:
  clusterIP: None
  # No pod is ready until the cluster has formed, and forming needs the DNS names of all pods.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sos}
  ports:
    - {name: node, port: 7000, targetPort: node}
    - {name: blob, port: 7001, targetPort: blob}
    - {name: admin, port: 9400, targetPort: admin}
---
# The S3 endpoint for clients: http://sos:9000
apiVersion: v1
kind: Service
metadata:
  name: sos
spec:
  selector: {app.kubernetes.io/name: sos}
  ports:
    - {name: s3, port: 9000, targetPort: s3}
---
# The budget counts ready pods. A pod that lost its volume is ready before it has its blobs, so
# wait for `sos doctor` to exit with 0 before you drain the next machine.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: sos}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sos
spec:
  serviceName: sos-nodes
  # Changing this number does not change the membership: a fourth pod is not in SOS_SEEDS.
  replicas: 3
  # The default policy would wait for sos-0 to be ready, which needs the other two pods.
  podManagementPolicy: Parallel
  # RollingUpdate would stop the next pod once the last one is ready, before it is in sync.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: sos}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sos}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The preStop hook takes 5 s, and the node then stops within 10 s, or 50 s on a slow disk.
      terminationGracePeriodSeconds: 65
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        # The default policy would change the mode of every blob at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        # One pod per machine. Remove this rule to try SOS on fewer than three machines.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: sos}
      containers:
        - name: sos
          image: registry.example.com/sos:0.10.0  # Build the Dockerfile and push it.
          # The volume's root is writable by the group. SOS creates this subdirectory with mode 0700.
          args: [serve, --data, /var/lib/sos/data]
          env:
            - name: SOS_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: SOS_SEEDS
              value: sos-0=sos-0.sos-nodes:7000,sos-1=sos-1.sos-nodes:7000,sos-2=sos-2.sos-nodes:7000
            # These listeners are IPv4 only. Use [::] for IPv6.
            - {name: SOS_LISTEN, value: "0.0.0.0:7000"}
            - {name: SOS_S3, value: "0.0.0.0:9000"}
            # The kubelet and Prometheus connect to the pod's address.
            - {name: SOS_ADMIN, value: "0.0.0.0:9400"}
            # Status and metrics need a key or the token. The probes stay open.
            - {name: SOS_ADMIN_AUTH, value: all}
            - name: SOS_ADMIN_TOKEN
              valueFrom:
                secretKeyRef: {name: sos, key: admin-token, optional: true}
            - name: SOS_CLUSTER_KEY
              valueFrom:
                secretKeyRef: {name: sos, key: cluster-key}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: node, containerPort: 7000}
            - {name: blob, containerPort: 7001}
            - {name: admin, containerPort: 9400}
          # After a crash, a node may check its whole catalog first. Allow 30 minutes.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          # Liveness must not depend on a quorum, or losing two pods would restart the third.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          # Without a quorum, the 503 takes about 3 s.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            # Keep serving until the Service has stopped routing to this pod.
            preStop:
              exec: {command: [sleep, "5"]}
          # SOS derives its memory budgets from the limit.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/sos}
            # `sos import`, `sos backup` and `sos restore` keep their work lists here.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Use local or block storage, not NFS or SMB. Each volume holds all data of the cluster.
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
