# A cluster of three nodes. docs/operations/kubernetes-and-compose.md explains how to create it and add pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: chancery
resources:
  - ../helm/chancery/objects
# Uncomment to add, replace and remove nodes automatically. This puts the root CA's private key in Kubernetes:
# components: [../helm/chancery/admit]
images:
  # The image that `make package` builds. Set `newName` to its name in your registry.
  - name: chancery
    newTag: 0.12.0
