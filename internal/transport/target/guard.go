package target

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"
)

// ParseNetworks parses values for Options.Allow: addresses, networks such as 10.0.0.0/8, and "localhost". Empty strings
// are skipped.
func ParseNetworks(words []string) (networks []netip.Prefix, _ error) {
	for _, word := range words {
		word = strings.ToLower(strings.TrimSpace(word))
		if address, err := netip.ParseAddr(word); err == nil {
			networks = append(networks, netip.PrefixFrom(address.Unmap(), address.Unmap().BitLen()))
		} else if network, err := netip.ParsePrefix(word); err == nil {
			networks = append(networks, network)
		} else if word == "localhost" {
			networks = append(networks, prefixes("127.0.0.0/8 ::1/128")...)
		} else if word != "" {
			return nil, fmt.Errorf("%q is not an IP address, a network such as 10.0.0.0/8, or localhost", word)
		}
	}
	return networks, nil
}

func prefixes(list string) (networks []netip.Prefix) {
	for word := range strings.FieldsSeq(list) {
		networks = append(networks, netip.MustParsePrefix(word))
	}
	return networks
}

var (
	// An address is public if it is global and not reserved. 168.63.129.16 is the host of an Azure virtual machine. The
	// metadata services of the clouds are in the other reserved ranges.
	global   = prefixes("0.0.0.0/0 2000::/3")
	reserved = prefixes(`0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 168.63.129.16/32 169.254.0.0/16 172.16.0.0/12
		192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3
		2001::/23 2001:db8::/32 2002::/16 3fff::/20`)
	nat64 = prefixes("64:ff9b::/96")

	errNotAllowed = errors.New("the server's webhook-allow does not name it")
)

func within(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// guard decides which addresses webhooks may connect to.
type guard struct {
	allow []netip.Prefix
	tls   bool
}

func (g guard) check(a netip.Addr) error {
	a = a.WithZone("").Unmap()
	if within(nat64, a) {
		a = netip.AddrFrom4([4]byte(a.AsSlice()[12:]))
	}
	switch {
	case within(g.allow, a):
		return nil
	case !within(global, a) || within(reserved, a):
		return fmt.Errorf("%s is not a public address, and %w", a, errNotAllowed)
	case !g.tls:
		return fmt.Errorf("%s needs https, as %w", a, errNotAllowed)
	}
	return nil
}

// transport returns a transport that checks each address just before it connects, so it does not matter what a name
// resolved to earlier. It uses no proxy, because a proxy would resolve and dial the address itself.
func (g guard) transport() *http.Transport {
	dialer := &net.Dialer{Timeout: 10 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return g.check(to.Addr())
	}}
	return &http.Transport{
		DialContext: dialer.DialContext, TLSHandshakeTimeout: dialer.Timeout, MaxResponseHeaderBytes: 64 << 10,
		MaxIdleConns: 1000, MaxIdleConnsPerHost: 1000, IdleConnTimeout: 30 * time.Second,
	}
}
