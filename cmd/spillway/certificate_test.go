package main

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

// certificate implements "certificate NAME [REMAINING]". It writes a self-signed certificate for 127.0.0.1 to NAME.pem and
// NAME.key, which expires after a year or the given duration.
func certificate(ts *testscript.TestScript, _ bool, args []string) {
	seed := sha256.Sum256([]byte(args[0]))
	key := ed25519.NewKeyFromSeed(seed[:])
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: args[0]},
		IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if len(args) > 1 {
		remaining, err := time.ParseDuration(args[1])
		ts.Check(err)
		c.NotAfter = time.Now().Add(remaining)
	}
	public, err := x509.CreateCertificate(nil, c, c, key.Public(), key) // Ed25519 needs no randomness
	ts.Check(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	ts.Check(err)
	for ending, block := range map[string]*pem.Block{".pem": {Type: "CERTIFICATE", Bytes: public}, ".key": {Type: "PRIVATE KEY", Bytes: private}} {
		ts.Check(os.WriteFile(ts.MkAbs(args[0]+ending), pem.EncodeToMemory(block), 0o600))
	}
}
