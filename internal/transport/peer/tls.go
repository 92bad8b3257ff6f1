package peer

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"
)

// tlsConfig returns the configuration for a new connection to host.
func (c *Client) tlsConfig(host string) *tls.Config {
	config := &tls.Config{ServerName: host, MinVersion: tls.VersionTLS12}
	if c.Certificate == nil {
		return config
	}
	config.InsecureSkipVerify = true // #nosec G402 -- VerifyConnection replaces the default verification
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verifyCertificate(state.PeerCertificates, host, c.Certificate(), c.Clock()); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}
		return nil
	}
	return config
}

// verifyCertificate verifies the chain of another server. It trusts the system's authorities, and every certificate in
// this server's own chain. The certificate must be valid for host, or stand for the same service as this server's own:
// servers behind a load balancer rarely have certificates for their own addresses.
func verifyCertificate(chain []*x509.Certificate, host string, own *tls.Certificate, now time.Time) error {
	ownChain, err := x509.ParseCertificates(slices.Concat(own.Certificate...))
	if err != nil {
		return err
	}
	options := x509.VerifyOptions{Roots: certPool(ownChain), Intermediates: certPool(chain[1:]), CurrentTime: now}
	if !sameService(chain[0], ownChain[0]) {
		options.DNSName = host
	}
	if _, err = chain[0].Verify(options); err != nil {
		options.Roots = nil // the system's
		_, err = chain[0].Verify(options)
	}
	return err
}

// sameService reports whether two certificates are equal or have a DNS name in common. localhost does not count, because
// private authorities add it to the certificates of unrelated services.
func sameService(a, b *x509.Certificate) bool {
	return a.Equal(b) || slices.ContainsFunc(a.DNSNames, func(name string) bool {
		return name != "localhost" && slices.Contains(b.DNSNames, name)
	})
}

func certPool(certificates []*x509.Certificate) *x509.CertPool {
	set := x509.NewCertPool()
	for _, c := range certificates {
		set.AddCert(c)
	}
	return set
}
