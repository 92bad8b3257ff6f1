//go:build postgres

package pgnotify_test

import (
	"net/url"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// The first host goes silent between the opening of the database and the probe.
func TestListensBehindAPoolerAlthoughTheFirstHostIsSilent(t *testing.T) {
	t.Parallel()
	address, err := url.Parse(servers.PgBouncer(t, servers.Database(t), "pool_mode = session"))
	if err != nil {
		t.Fatal(err)
	}
	first := proxy.New(t, address.Host)
	address.Host = first.Addr + "," + address.Host
	p := newPeer(t, address.String())
	first.Stall(proxy.ToServer, proxy.ToClient)
	p.run()
	p.expect(gap)
}

func TestLostProbeIsRepeated(t *testing.T) {
	t.Parallel()
	link := newBalancer(t, servers.PgBouncer(t, servers.Database(t), "pool_mode = session"))
	link.dropsNotifications.Store(true)
	p := newPeer(t, link.url)
	p.run()
	p.expectLog("notifications do not arrive")
	link.dropsNotifications.Store(false)
	p.expectLog("listening for notifications again")
	p.expectReliable("after the second probe", true)
	p.send(messages("t"))
}
