package servercmd

import (
	"errors"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// ServeArguments returns the flags of "spillway serve" in a command line whose words end in zero bytes, or nil if it runs
// something else. An init program may come first, as with "docker run --init".
func ServeArguments(commandLine string) []string {
	words := strings.Split(strings.TrimSuffix(commandLine, "\x00"), "\x00")
	program := slices.IndexFunc(words, func(word string) bool { return filepath.Base(word) == "spillway" })
	command := slices.Index(words, serveName)
	if program < 0 || command < program {
		return nil
	}
	return slices.Concat(words[program+1:command], words[command+1:])
}

// LocalServerURL returns the URL at which this machine reaches a server that was started with the given flags.
func LocalServerURL(env *app.Env, args []string) (string, error) {
	fresh := env.WithoutFlags()
	c, f := newServeParser(fresh)
	if err := c.ParseFlags(args); err != nil {
		return "", err
	}
	if err := loadSettings(fresh, c, f, setting.Sources{}); err != nil {
		// A running server ignores a file that has become invalid, so it may be healthy.
		env.Notify("warning: %s", exit.Line(err, ""))
	}
	u, err := f.localURL()
	if err != nil {
		return "", err
	}
	return u.String(), nil
}

// localURL returns the URL at which this machine reaches a server with these settings.
func (f *serveFlags) localURL() (*url.URL, error) {
	u := &url.URL{Scheme: "http", Host: f.listen}
	if f.tls.Cert != "" {
		u.Scheme = "https"
	}
	if u.Port() == "0" {
		if f.addressFile == "" {
			return nil, errors.New("the server listens on a free port and has no address-file; pass --endpoint")
		}
		text, err := os.ReadFile(f.addressFile)
		if err != nil {
			return nil, err
		}
		if u, err = url.Parse(strings.TrimSpace(string(text))); err != nil {
			return nil, err
		}
	}
	if ip, err := netip.ParseAddr(u.Hostname()); u.Hostname() == "" || err == nil && ip.IsUnspecified() {
		u.Host = net.JoinHostPort("127.0.0.1", u.Port()) // a listener on [::] also accepts IPv4
	}
	return u, nil
}
