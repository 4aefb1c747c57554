# An application, `web`, with a Tidings agent as its sidecar. See docs/containers.md.
# It needs Kubernetes 1.30 or later, and deploy/kubernetes.yaml in the same namespace. Set the agent's `image`, and run:
#   kubectl apply -f deploy/kubernetes-sidecar.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: web-agent
  labels: {app.kubernetes.io/name: web}
data:
  tidings.toml: |
    seed = ["tidings:8434"]
    # The application must not start beside an agent that has not found the cluster.
    ready_alone_after = "never"
    # Sidecars have no disks, so a write that they confirm while the StatefulSet is down would be lost with them.
    shared_writes = "off"

    [[service]]
    name = "web"
    address = ":8080"
    check = "http://:8080/"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {app.kubernetes.io/name: web}
spec:
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: web}
  template:
    metadata:
      labels: {app.kubernetes.io/name: web}
    spec:
      # This covers the drain, the application's shutdown, and up to nine seconds for the agent's departure.
      terminationGracePeriodSeconds: 30
      # Stop Kubernetes from injecting variables such as TIDINGS_PORT, which look like agent settings but are not.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: tidings
          image: tidings:0.3.0
          # This makes the agent a sidecar, which starts before the application and stops after it.
          restartPolicy: Always
          args: [agent, --config, /etc/tidings/tidings.toml]
          env:
            # This must be the cluster name that deploy/kubernetes.yaml sets.
            - name: TIDINGS_CLUSTER
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: TIDINGS_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: TIDINGS_LISTEN, value: "[$(POD_IP)]:8434"}
            - {name: TIDINGS_KEY_FILE, value: /run/secrets/tidings/keys}
            - {name: TIDINGS_ENCRYPTION, value: "on"}
            # The probes and the hook use the socket, which never needs a token. The application uses the port.
            - {name: TIDINGS_API, value: "unix:/run/tidings/api.sock,127.0.0.1:8435"}
            # The sidecar saves nothing. Kubernetes also runs its `preStop` hook when it restarts only this container, and
            # a saved drain would then never end. Peers would also expect a node with a disk to return.
            - {name: TIDINGS_DATA_DIR, value: "off"}
          # The application starts once the agent can answer its lookups.
          startupProbe:
            exec: {command: [tidings, wait, --ready, --timeout, 1s]}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 150
          # A rollout stops an old pod only once the new pod's instance, whose ID is its port, has passed its check.
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - case $(tidings get @self service/web/8080) in *'"health":"passing"'*) ;; *) exit 1 ;; esac
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            exec: {command: [tidings, status]}
            periodSeconds: 20
            timeoutSeconds: 10
          lifecycle:
            # Kubernetes runs this hook as soon as the pod begins to stop, while the application's hook still sleeps.
            preStop:
              exec: {command: [tidings, service, drain, web, --timeout, 4s]}
          resources:
            requests: {cpu: 20m, memory: 32Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent-config, mountPath: /etc/tidings, readOnly: true}
            - {name: agent-keys, mountPath: /run/secrets/tidings, readOnly: true}
            - {name: agent-socket, mountPath: /run/tidings}
      containers:
        # Put your application here. This one serves its pod's name, and exits on SIGTERM.
        - name: web
          image: busybox:1.37
          command: [sh, -c, "hostname >/www/index.html; trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait"]
          ports:
            - {name: http, containerPort: 8080}
          lifecycle:
            # Keep serving until all agents know of the drain, and clients have used the answers that they already had.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 10m, memory: 8Mi}
            limits: {memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: www, mountPath: /www}
      volumes:
        - {name: agent-config, configMap: {name: web-agent}}
        # The agent reads the file through the pod's `fsGroup`.
        - {name: agent-keys, secret: {secretName: tidings-keys, defaultMode: 0440}}
        - {name: agent-socket, emptyDir: {medium: Memory}}
        - {name: www, emptyDir: {}}
