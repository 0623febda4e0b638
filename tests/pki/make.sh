#!/bin/bash
# Makes files/ anew: certificates, keys and revocation lists as the usual tools write them. They
# are valid for a century and protect nothing. Needs OpenSSL 3.0 or 3.1 (later ones write no X.509
# version 1 by default), cfssl and keytool.
set -euo pipefail
files=$(realpath "$(dirname "$0")")/files
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
cd "$scratch"
rm -rf "$files" && mkdir "$files"

days=36500
host='subjectAltName=IP:127.0.0.1,DNS:node.example'
leaf="$host\nextendedKeyUsage=serverAuth,clientAuth"
is_ca='basicConstraints=critical,CA:TRUE'

ec() { openssl genpkey -algorithm ec -pkeyopt "ec_paramgen_curve:$2" -out "$1.key"; }
rsa() { openssl genpkey -quiet -algorithm rsa -pkeyopt "rsa_keygen_bits:$2" -out "$1.key"; }
request() {
    [ -e "$1.key" ] || ec "$1" P-256
    openssl req -new -key "$1.key" -subj "/CN=${subject:-$1}" -out "$1.csr"
}
# sign NAME EXTENSIONS OPTIONS...: without extensions the certificate has version 1.
sign() {
    request "$1"
    printf '%b\n' "$2" >extensions
    openssl x509 -req -in "$1.csr" -days $days -out "$1.pem" ${2:+-extfile extensions} "${@:3}"
}
root() { sign "$1" "${2-$is_ca}" -key "$1.key"; }
# issue NAME CA [EXTENSIONS [OPTIONS...]]
issue() { sign "$1" "${3-$leaf}" -CA "$2.pem" -CAkey "$2.key" "${@:4}"; }
# below NAME CA: a leaf whose file also holds its intermediate CA.
below() { issue "$1" "$2" && cat "$2.pem" >>"$1.pem"; }
configure() {
    rm -f index*
    touch index
    printf '%b\n' "[ca]\ndefault_ca=d\n[d]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes" \
        "default_md=sha256\npolicy=p\ndefault_crl_days=$days\n${1:-}" \
        "[p]\ncommonName=supplied\n[root]\n$is_ca\n[leaf]\n$leaf" >ca.cnf
}
# expired NAME SECTION OPTIONS...
expired() {
    configure && request "$1"
    openssl ca -batch -notext -config ca.cnf -extensions "$2" -in "$1.csr" -out "$1.pem" \
        -startdate 20100101000000Z -enddate 20200101000000Z "${@:3}"
}
# list CA SETTINGS CERTIFICATES...
list() {
    configure "$2"
    local ca=(openssl ca -config ca.cnf -cert "$1.pem" -keyfile "$1.key")
    for name in "${@:3}"; do "${ca[@]}" -revoke "$name.pem"; done
    "${ca[@]}" -gencrl
}

root ca
issue plain ca
issue version-1 ca ''
issue leaf-ca ca "$host\n$is_ca"
issue any-usage ca "$host\nextendedKeyUsage=anyExtendedKeyUsage"
issue other-usage ca "$host\nextendedKeyUsage=codeSigning"
issue policy ca "$leaf\ncertificatePolicies=critical,1.2.3.4"
issue unknown-critical ca "$leaf\n1.2.3.4=critical,ASN1:NULL"
issue p256-sha512 ca "$leaf" -sha512
issue sha1 ca "$leaf" -sha1
expired expired leaf -cert ca.pem -keyfile ca.key
ec p384 P-384 && issue p384 ca
ec p521 P-521 && issue p521 ca
rsa rsa 2048 && issue rsa ca
rsa rsa1024 1024 && issue rsa1024 ca
openssl genpkey -algorithm ed25519 -out ed25519.key && issue ed25519 ca
ec secp256k1 secp256k1

ec ca-p384 P-384 && root ca-p384 && issue p384-sha512 ca-p384 "$leaf" -sha512
ec ca-p521 P-521 && root ca-p521
for hash in sha256 sha384 sha512; do issue "p521-$hash" ca-p521 "$leaf" "-$hash"; done
rsa ca-rsa 2048 && root ca-rsa
issue pss ca-rsa "$leaf" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
rsa ca-weak 1024 && root ca-weak && issue of-weak ca-weak
root ca-v1 '' && issue of-v1-root ca-v1
expired ca-expired root -selfsign -keyfile ca-expired.key && issue of-expired ca-expired
expired ca-renewed root -selfsign -keyfile ca-renewed.key && mv ca-renewed.pem ca-before.pem
root ca-renewed && issue of-renewed ca-renewed
root ca-no-signing "$is_ca\nkeyUsage=digitalSignature" && issue of-no-signing ca-no-signing
root ca-mail "$is_ca\nextendedKeyUsage=emailProtection" && issue of-mail ca-mail
root ca-named "$is_ca\nnameConstraints=critical,permitted;DNS:other.example"
issue out-of-bounds ca-named "$leaf\n$is_ca"
root ca-short "$is_ca,pathlen:0" && issue too-deep ca-short "$is_ca" && below of-too-deep too-deep
issue middle ca "$is_ca\nextendedKeyUsage=anyExtendedKeyUsage" && below of-middle middle
issue trusted-middle ca "$is_ca" && issue of-trusted-middle trusted-middle
below of-plain plain
below of-version-1 version-1
subject=ca root stranger && issue of-stranger stranger && issue v1-of-stranger stranger ''
subject=ca root ca-next && issue of-next ca-next

# Single certificates in the CA file.
issue pinned stranger "$leaf\nbasicConstraints=CA:FALSE" && issue of-pinned pinned
issue pinned-v1 stranger '' && issue of-pinned-v1 pinned-v1
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days $days \
    -subj /CN=self-signed -addext "$host" -keyout self-signed.key -out self-signed.pem

echo '{"CN":"cfssl","key":{"algo":"ecdsa","size":521},"hosts":["127.0.0.1"]}' >cfssl.json
echo '{"signing":{"default":{"expiry":"876000h","usages":["server auth","client auth"]}}}' >use.json
cfssl gencert -ca ca.pem -ca-key ca.key -config use.json cfssl.json | cfssljson -bare cfssl
mv cfssl-key.pem cfssl.key

cat ca.pem ca-{before,expired,mail,named,next,no-signing,p384,p521,renewed,rsa,short,v1,weak}.pem \
    pinned.pem pinned-v1.pem self-signed.pem trusted-middle.pem >cas.pem

# For the fuzzers: as many kinds of fields as possible.
name='elaborate/O=Zürich/DC=example/emailAddress=a@example.com'
subject=$name issue elaborate ca "$is_ca,pathlen:3
subjectAltName=email:copy,URI:spiffe://example/a,IP:::1,RID:1.2.3,otherName:1.2.3;UTF8:a
issuerAltName=DNS:ca.example
keyUsage=keyCertSign,cRLSign,decipherOnly
authorityKeyIdentifier=keyid,issuer:always
authorityInfoAccess=OCSP;URI:http://ca.example
crlDistributionPoints=URI:http://ca.example/list
nameConstraints=permitted;IP:10.0.0.0/255.0.0.0,excluded;email:.example
certificatePolicies=1.2.3.4
policyConstraints=requireExplicitPolicy:3
policyMappings=1.2.3.4:1.2.3.5
inhibitAnyPolicy=2
nsCertType=client
nsComment=comment"
openssl x509 -in elaborate.pem -outform DER -out "$files/elaborate.der" && rm elaborate.key

# Other forms of keys.
for name in plain p384 p521 rsa; do openssl pkey -in $name.key -traditional -out $name-old.key; done
{ openssl ecparam -name prime256v1 && cat plain-old.key; } >plain-parameters.key
openssl ec -in p384.key -no_public -out p384-bare.key
sed 's/PRIVATE KEY/RSA &/' rsa.key >rsa-mislabelled.key
openssl pkey -in plain.key -aes256 -passout pass:secret -out encrypted.key
openssl pkey -in plain.key -traditional -aes256 -passout pass:secret -out encrypted-old.key
openssl pkey -in p521.key -pubout -out p521.pub
openssl rsa -in rsa.key -RSAPublicKey_out -out rsa.pub
for bits in 256 521; do
    keytool -genkeypair -keyalg EC -groupname "secp${bits}r1" -dname CN=java \
        -keystore "$bits.p12" -storepass secret
    openssl pkcs12 -in "$bits.p12" -passin pass:secret -nodes -nocerts -out "java$bits.key"
    issue "java$bits" ca
done

issue revoked ca
list ca '' revoked | openssl crl -outform DER -out version-1.crl
echo 01 >number
list ca crlnumber=number revoked middle trusted-middle | openssl crl -outform DER -out chain.crl
{ list ca-next '' | openssl crl -text && list ca '' revoked; } >two.crl
list stranger '' | openssl crl -outform DER -out stranger.crl
serial=$(openssl x509 -in revoked.pem -noout -serial | cut -d= -f2)
python3 -c "print(0x$serial)" >serials
cfssl gencrl serials ca.pem ca.key >cfssl-base64.crl
base64 -d cfssl-base64.crl >cfssl.crl

cp rsa.pem rsa.crt
rm ca-*.key {ca,stranger,middle,too-deep,trusted-middle}.key
for key in *.key; do
    name=${key%.key}
    # A key with a certificate shares its file.
    if [ -e "$name.pem" ]; then
        cat "$key" "$name.pem" >"$files/$name.pem"
    else
        cp "$key" "$files"
    fi
done
cp ca.pem cas.pem ./*.{pub,crl,crt} "$files"
chmod 644 "$files"/*
