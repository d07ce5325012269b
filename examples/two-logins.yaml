# Two logins that share one owner, so that a password can change without a refused login. The application uses
# one of the Secrets shop-blue-login and shop-green-login. docs/databases.md has the steps of a rotation.
#
#   kubectl apply -f examples/two-logins.yaml
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata:
  name: shop
spec:
  cluster:
    name: pg
  login: false
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata:
  name: shop-blue
spec:
  cluster:
    name: pg
  database: shop
  memberOf: [shop]
  parameters:
    role: shop
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata:
  name: shop-green
spec:
  cluster:
    name: pg
  database: shop
  memberOf: [shop]
  parameters:
    role: shop
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresDatabase
metadata:
  name: shop
spec:
  cluster:
    name: pg
  owner: shop
  connect: granted
