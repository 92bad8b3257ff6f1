package postgres

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// defaultConnections is the size of the pool, unless the URL sets pool_max_conns.
	defaultConnections = 16
	// defaultConnectTimeout applies to each host, unless the URL sets connect_timeout.
	defaultConnectTimeout = 3 * time.Second
	// cancelGrace is how long a statement may continue after its context has ended. Most finish in that time, which
	// saves their connection.
	cancelGrace = 250 * time.Millisecond
)

// Describe returns the addresses and the database name in url, without the password.
func Describe(url string) string {
	config, err := parse(url, "")
	if err != nil {
		return "an invalid PostgreSQL URL"
	}
	return describe(config.ConnConfig)
}

func describe(config *pgx.ConnConfig) string {
	addresses := []string{net.JoinHostPort(config.Host, strconv.Itoa(int(config.Port)))}
	for _, host := range config.Fallbacks {
		addresses = append(addresses, net.JoinHostPort(host.Host, strconv.Itoa(int(host.Port))))
	}
	database := cmp.Or(config.Database, config.User)
	return strings.Join(slices.Compact(addresses), ",") + "/" + database // a host is listed with and without TLS
}

// Validate returns an Invalid error if url cannot be parsed. The error does not repeat the URL.
func Validate(url string) error {
	_, err := parse(url, "")
	return err
}

// ApplicationConfig parses the URL of a database that is not Spillway's storage. Its connections keep no session state, so
// they work through a pooler. The error does not repeat the URL.
func ApplicationConfig(url string) (*pgxpool.Config, error) {
	config, err := parse(url, "")
	if err != nil {
		return nil, err
	}
	takeSearchPath(config.ConnConfig)
	configureStatements(config, true)
	return config, nil
}

func parse(url, password string) (*pgxpool.Config, error) {
	url = strings.TrimSpace(url)
	if url == "" { // pgx would connect to a default database
		return nil, invalidURL("")
	}
	config, err := parseWithHostAddresses(url)
	if err != nil {
		return nil, invalidURL(safeReason(err))
	}
	c := config.ConnConfig
	if hasMisplacedPassword(url, c) {
		return nil, invalidURL("")
	}
	if password != "" {
		c.Password = password
	}
	if !strings.Contains(url, "pool_max_conns") {
		config.MaxConns = defaultConnections
	}
	if c.ConnectTimeout == 0 {
		c.ConnectTimeout = defaultConnectTimeout
	}
	if err := applyParameters(c); err != nil {
		return nil, err
	}
	c.RuntimeParams["client_encoding"] = "UTF8"
	c.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite // a standby would return outdated records
	c.OnNotice = noteUnreplicatedCommit
	c.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.DeadlineContextWatcherHandler{Conn: conn.Conn(), DeadlineDelay: cancelGrace}
	}
	return config, nil
}

func invalidURL(reason string) error {
	if reason == "" {
		reason = "it must look like postgres://USER:PASSWORD@HOST:5432/DATABASE, with characters such as @ / ? # % in the password percent-encoded"
	}
	return &queue.Error{Op: "parse the PostgreSQL URL", Kind: queue.KindInvalid, Message: reason}
}

// safeReason returns the cause of a parse error if it is about an option. Other causes can quote a part of the password.
func safeReason(err error) string {
	text := err.Error()
	if i := strings.LastIndex(text, "`: "); i >= 0 {
		text = text[i+len("`: "):]
	}
	for _, start := range []string{
		"failed to configure TLS", "invalid connect_timeout", "unknown target_session_attrs", "cannot parse pool_", "pool_",
		"unknown channel_binding", "invalid require_auth", "invalid sslcertmode", "invalid min_protocol_version",
		"invalid max_protocol_version", "min_protocol_version", "failed to read service",
	} {
		if strings.HasPrefix(text, start) {
			return text
		}
	}
	return ""
}

// hasMisplacedPassword reports whether an unescaped character or an empty keyword has moved a part of the password into a
// name or an option, all of which appear in messages.
func hasMisplacedPassword(url string, c *pgx.ConnConfig) bool {
	parts, values := c.Host+c.Database, c.Host+c.Database+c.User
	for name, value := range c.RuntimeParams {
		parts, values = parts+name, values+value
	}
	if strings.Contains(values, "password=") {
		return true
	}
	_, fragment, _ := strings.Cut(url, "#")
	return strings.Contains(url, "://") && strings.Contains(parts+fragment, "@")
}

// configureStatements chooses how statements are prepared.
func configureStatements(config *pgxpool.Config, pooled bool) {
	if pooled {
		config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe // named statements are session state
		return
	}
	config.AfterConnect = configureSession
}

// forbidCancelRequests keeps one connection from dialing again once it is established. pgx would otherwise send a cancel
// request whenever it abandons the connection.
func forbidCancelRequests(c *pgx.ConnConfig) {
	var established atomic.Bool
	dial := c.DialFunc
	c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if established.Load() {
			return nil, errors.New("cancel requests are disabled")
		}
		return dial(ctx, network, address)
	}
	c.AfterConnect = func(context.Context, *pgconn.PgConn) error {
		established.Store(true)
		return nil
	}
}
