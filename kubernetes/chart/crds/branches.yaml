---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: branches.ogelbase.io}
spec:
  group: ogelbase.io
  scope: Namespaced
  names: {kind: Branch, plural: branches, categories: [ogelbase]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: ".status.conditions[0].status"}
        - {name: ID, type: string, jsonPath: .status.branchId}
        - {name: Message, type: string, jsonPath: ".status.conditions[0].message"}
      schema:
        openAPIV3Schema:
          type: object
          description: A copy-on-write branch with its own passwords.
          required: [spec]
          properties:
            metadata: {type: object, properties: {name: {type: string, maxLength: 120}}}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              required: [projectRef]
              properties:
                projectRef: {type: string, pattern: "^[a-z0-9][a-z0-9.-]*$", description: The name of a Project resource.}
                projectNamespace: {type: string, pattern: "^[a-z0-9-]+$", description: Its namespace. Defaults to that of the branch.}
                parent: {type: string, description: The name of a branch in the project. Defaults to its default branch.}
                at: {type: string, format: date-time, description: The starting point. Defaults to the present.}
                ttl: {type: string, pattern: "^[1-9][0-9]{0,5}[hms]$", description: The branch expires this long after the creation of the resource.}
                connectionSecret: {type: string, description: The Secret to write. Defaults to NAME-db.}
                deletionPolicy: {type: string, enum: [Retain, Delete], default: Retain, description: What deleting the resource does to the branch.}
              x-kubernetes-validations:
                - {rule: "has(self.projectRef) ? has(oldSelf.projectRef) && self.projectRef == oldSelf.projectRef : !has(oldSelf.projectRef)", message: projectRef is immutable}
                - {rule: "has(self.projectNamespace) ? has(oldSelf.projectNamespace) && self.projectNamespace == oldSelf.projectNamespace : !has(oldSelf.projectNamespace)", message: projectNamespace is immutable}
                - {rule: "has(self.parent) ? has(oldSelf.parent) && self.parent == oldSelf.parent : !has(oldSelf.parent)", message: parent is immutable}
                - {rule: "has(self.at) ? has(oldSelf.at) && self.at == oldSelf.at : !has(oldSelf.at)", message: at is immutable}
                - {rule: "has(self.ttl) ? has(oldSelf.ttl) && self.ttl == oldSelf.ttl : !has(oldSelf.ttl)", message: ttl is immutable}
