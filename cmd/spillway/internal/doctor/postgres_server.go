package doctor

import (
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// postgresSkewWarn is well above the error of synchronized clocks.
	postgresSkewWarn = 2 * time.Second
	fixClocks        = "synchronize the clocks of all machines: timedatectl set-ntp true"
)

// Skew is how far the database's clock is ahead of the local one, give or take Error.
type Skew struct{ Offset, Error time.Duration }

// Server holds the results of probing one endpoint. Behind a load balancer, they describe the servers that responded.
type Server struct {
	Endpoint string
	// Error is how a request that reads the database failed, or nil.
	Error error
	// Deployment is the ID that the server reports for its storage.
	Deployment Fact[string]
	// ClockOffset is how far the server's clock is ahead of its database's, as the server has measured it.
	ClockOffset Fact[time.Duration]
}

// checkSkew compares the database's clock with that of the machine on which doctor runs.
func (f *PostgresFacts) checkSkew(c check, skew Skew) Finding {
	switch {
	case skew.Offset.Abs()-skew.Error >= postgresSkewWarn:
		return c.bad(Warn, fixClocks, "the database's clock and this machine's differ by %s", skew.Offset.Abs().Round(time.Second))
	case skew.Offset.Abs()+skew.Error >= postgresSkewWarn:
		return c.bad(Unknown, "run this again", "the database responded too slowly to compare its clock with this machine's")
	case len(f.Servers) == 0:
		return c.ok("this machine's clock is within %s of the database's; to compare a server's clock, name it with --endpoint", postgresSkewWarn)
	}
	return c.ok("this machine's clock is within %s of the database's", postgresSkewWarn)
}

func (f *PostgresFacts) checkServer(s *Server) Finding {
	c := check{"server", s.Endpoint}
	known := s.Deployment.Failure == nil && f.Deployment.Failure == nil
	switch {
	case known && s.Deployment.Value != f.Deployment.Value:
		return c.bad(Fail, "give doctor the --postgres and --postgres-schema of that server, or wait if its database is being restored",
			"the server belongs to another deployment, so the findings above do not describe its storage")
	case queue.Is(s.Error, queue.KindDenied):
		return c.bad(Unknown, ServerFix(s.Error), "not checked: %s", OneLine(s.Error))
	case s.Error != nil:
		return c.bad(Fail, ServerFix(s.Error), "%s", OneLine(s.Error))
	case s.Deployment.Failure != nil:
		return c.bad(Unknown, "name the server's own address with --endpoint",
			"the server responds, but may use another database: %s", s.Deployment.Failure.Text)
	case f.Deployment.Failure != nil:
		return c.bad(Unknown, "fix the failures above first", "the server responds, but may use another database")
	case f.Leader.Failure == nil && f.Leader.Value != LeaderAlive: // a copy has the ID of its original
		return c.bad(Warn, "compare --postgres with the setting of that server",
			"the server responds, but no server leads this database, so the server may be using its original or a copy of it")
	}
	return c.ok("%s responds, and belongs to this deployment", s.Endpoint)
}

// ServerFix returns the fix for a request to a server that has failed with err.
func ServerFix(err error) string {
	switch {
	case queue.Is(err, queue.KindDenied):
		return "pass the server's token with --token-file, or a token that has the right monitor and no prefixes"
	case exit.UntrustedCertificate(err):
		return "to trust a private certificate authority, use --ca-file FILE"
	}
	return "check the URL, and read the server's log"
}

func checkServerClock(s *Server) Finding {
	c, offset := check{"server.clock", s.Endpoint}, s.ClockOffset.Value.Abs()
	const differ = "the server's clock and the database's differ by %s"
	switch {
	case s.ClockOffset.Failure != nil:
		return c.bad(Unknown, "use a token with the right metrics, and a server of this version that can be reached",
			"not checked: %s", s.ClockOffset.Failure.Text)
	case offset > queue.ClockSlack:
		return c.bad(Fail, fixClocks, differ+", so it does not serve", offset.Round(time.Second))
	case offset >= postgresSkewWarn:
		return c.bad(Warn, fixClocks, differ, offset.Round(time.Second))
	}
	return c.ok("the clock of the server that responded at %s is within %s of its database's; other servers were not compared",
		s.Endpoint, postgresSkewWarn)
}
