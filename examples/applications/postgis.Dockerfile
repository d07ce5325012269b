# PostGIS for spec.postgres.extensionImages. Build it on the Debian release of the cluster's image.
FROM docker.io/library/postgres:18-trixie AS build
RUN apt-get update && apt-get install --yes --no-install-recommends postgresql-18-postgis-3 postgresql-18-postgis-3-scripts
RUN <<EOF
set -e
mkdir -p /out/share/extension /out/lib /out/system
cp -a /usr/share/postgresql/18/extension/postgis*.sql /out/share/extension
# The update scripts load the module from PostgreSQL's own directory, where it is not.
find /out/share/extension -type f -exec sed -i 's,[$]libdir/,,g' {} +
cp -L /usr/share/postgresql/18/extension/postgis*.control /out/share/extension
cp /usr/lib/postgresql/18/lib/postgis*.so /out/lib
ldd /out/lib/*.so | awk '$2 == "=>" { print $3 }' | sort -u | xargs cp -L -t /out/system
cp -r /usr/share/proj /out/proj
EOF

FROM scratch
COPY --from=build /out /
