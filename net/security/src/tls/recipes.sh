#!/bin/bash
# Prints recipes.txt, the certificates of recipes.rs: bash recipes.sh > recipes.txt
# Needs OpenSSL 3.0 or 3.1: later versions make no certificate of version 1 in this way. `openssl ca` signs
# because it takes fixed dates. The keys are for these tests only.
set -eu
work=$(mktemp -d); trap 'rm -r "$work"' EXIT; cd "$work"
quiet() { "$@" 2>errors || { cat errors >&2; exit 1; }; }
printf '%s\n' '[ca]' 'default_ca=it' '[it]' 'database=index' 'serial=serial' 'new_certs_dir=.' \
  'default_md=sha256' 'unique_subject=no' 'policy=names' '[names]' 'commonName=supplied' > ca.cnf
echo 10 > serial

# issue NAME ISSUER EXTENSIONS [FLAGS OF openssl ca]; KEY is the kind of key, END the end of validity.
issue() {
  local name=$1 issuer=$2 extensions=$3; shift 3
  # shellcheck disable=SC2086 # KEY holds several arguments
  quiet openssl req -newkey ${KEY:-ec -pkeyopt ec_paramgen_curve:P-256} -nodes -subj "/CN=$name" \
    -keyout "$name.key" -out request
  if [ "$issuer" = "$name" ]; then set -- "$@" -selfsign; else set -- "$@" -cert "$issuer.pem"; fi
  if [ -n "$extensions" ]; then printf '%b\n' "$extensions" > extensions; set -- "$@" -extfile extensions; fi
  : > index
  quiet openssl ca -config ca.cnf -batch -notext -keyfile "$issuer.key" -in request -out "$name.pem" \
    -startdate 20240101000000Z -enddate "${END:-21240101000000Z}" "$@"
  echo "# $name"; cat "$name.pem"
}
# As issue, and prints the key too.
leaf() { issue "$@"; echo "# $1.key"; cat "$1.key"; }
# revoke NAME: a list of `ca` with this certificate alone.
revoke() {
  : > index
  quiet openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key -revoke "$1.pem"
  echo "# $1.crl"; quiet openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key -gencrl -crldays 36500
}

CA=basicConstraints=CA:TRUE
LEAF='basicConstraints=CA:FALSE\nsubjectAltName=DNS:node1.example'
PSS='-sigopt rsa_padding_mode:pss'
issue ca ca $CA
leaf leaf ca "$LEAF"
leaf v1 ca ''
leaf self-signed self-signed "$LEAF"
leaf any-usage ca "$LEAF\nextendedKeyUsage=anyExtendedKeyUsage"
leaf wildcard ca 'subjectAltName=DNS:*.example'
issue v1-ca v1-ca ''
leaf by-v1-ca v1-ca ''
issue middle ca $CA
leaf by-middle middle "$LEAF"
KEY=rsa:2048 issue rsa-ca rsa-ca $CA
# shellcheck disable=SC2086 # PSS holds several arguments
leaf pss-signed rsa-ca "$LEAF" $PSS -sigopt rsa_pss_saltlen:digest
KEY='rsa-pss -pkeyopt rsa_keygen_bits:2048' issue pss-ca pss-ca $CA
leaf by-pss-ca pss-ca "$LEAF" -sigopt rsa_pss_saltlen:digest
KEY='rsa-pss -pkeyopt rsa_keygen_bits:2048' leaf pss-key ca "$LEAF"

leaf by-leaf leaf "$LEAF"
leaf by-v1 v1 "$LEAF"
leaf by-self-signed self-signed "$LEAF"
issue no-cert-sign ca "$CA\nkeyUsage=digitalSignature"
leaf by-no-cert-sign no-cert-sign "$LEAF"
leaf sha1 rsa-ca "$LEAF" -md sha1
# shellcheck disable=SC2086 # PSS holds several arguments
leaf pss-sha1 rsa-ca "$LEAF" -md sha1 $PSS
KEY=rsa:1024 issue rsa-1024 ca "$LEAF"
END=20240102000000Z leaf expired ca "$LEAF"
leaf code-signing ca "$LEAF\nextendedKeyUsage=codeSigning"
leaf unknown-critical ca "$LEAF\n1.2.3.4=critical,DER:0500"
revoke leaf
revoke middle
