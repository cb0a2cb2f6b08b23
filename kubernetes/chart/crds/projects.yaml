---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: projects.ogelbase.io}
spec:
  group: ogelbase.io
  scope: Namespaced
  names: {kind: Project, plural: projects, categories: [ogelbase]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: ".status.conditions[0].status"}
        - {name: ID, type: string, jsonPath: .status.projectId}
        - {name: Message, type: string, jsonPath: ".status.conditions[0].message"}
      schema:
        openAPIV3Schema:
          type: object
          description: A project whose database and owner are named after the resource.
          required: [spec]
          properties:
            metadata: {type: object, properties: {name: {type: string, maxLength: 40}}}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              default: {}
              properties:
                pgVersion: {type: integer, enum: [17, 18], description: The initial major version.}
                locale: {type: string, description: The default locale of its databases.}
                secondaryPageserver: {type: boolean, description: Keeps a second pageserver warm for failover. Omit it to keep the current setting.}
                branchNamespaces: {type: array, items: {type: string}, description: Other namespaces that may copy all its data. A trailing * matches any suffix.}
                connectionSecret: {type: string, description: The Secret to write. Defaults to NAME-db.}
                deletionPolicy: {type: string, enum: [Retain, Delete], default: Retain, description: What deleting the resource does to the project.}
              x-kubernetes-validations:
                - {rule: "has(self.pgVersion) ? has(oldSelf.pgVersion) && self.pgVersion == oldSelf.pgVersion : !has(oldSelf.pgVersion)", message: pgVersion is immutable}
                - {rule: "has(self.locale) ? has(oldSelf.locale) && self.locale == oldSelf.locale : !has(oldSelf.locale)", message: locale is immutable}
