package servercmd

import (
	"cmp"
	"context"
	"net"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// ConfiguredServer is the server that the --config of backup, restore or fsck describes.
type ConfiguredServer struct {
	flags     *serveFlags
	storage   storageflags.Selection
	tokenFile string
}

// AddConfigFlag defines --config, and calls apply before the command runs if it is given. It ignores SPILLWAY_CONFIG, which may
// be meant only for serve. It does not read the token and TLS files, which a new machine may not have yet.
func AddConfigFlag(env *app.Env, c *cobra.Command, usage string, apply func(s *ConfiguredServer, args []string) error) {
	file := c.Flags().String("config", "", usage)
	c.PreRunE = func(c *cobra.Command, args []string) error {
		if *file == "" {
			return app.RejectEmpty(c.Flags(), "config")
		}
		fresh := env.WithoutFlags()
		serve, f := newServeParser(fresh)
		f.config = *file
		sources := setting.Sources{}
		if err := loadSettings(fresh, serve, f, sources); err != nil {
			return err
		}
		return apply(&ConfiguredServer{flags: f, storage: f.storage.Select(serve.Flags(), sources, fresh.LookupEnv), tokenFile: fresh.Globals.TokenFile}, args)
	}
}

// ApplyStorage sets the storage flags of a command. As in serve, flags and variables override the file.
func (s *ConfiguredServer) ApplyStorage(fs *pflag.FlagSet) error {
	switch {
	case fs.Changed("data"):
		return nil
	case s.storage.Has("postgres"):
		return s.copyFlags(fs, slices.Concat([]string{"postgres", "bucket", "region"}, storageflags.PostgresOptions, storageflags.BucketOptions)...)
	case fs.Changed("postgres"):
		return nil
	case s.flags.storage.AWS || fs.Changed("aws"):
		return s.copyFlags(fs, "aws", "table", "bucket", "region", "kms-key")
	}
	return s.copyFlags(fs, "data")
}

// ApplyBackupStore sets the flags that locate the store of a backup, if that is in a bucket.
func (s *ConfiguredServer) ApplyBackupStore(fs *pflag.FlagSet, backup string) error {
	if !storageflags.IsBucketURL(backup) {
		return nil
	}
	return s.copyFlags(fs, storageflags.BackupOptions...)
}

func (s *ConfiguredServer) copyFlags(fs *pflag.FlagSet, names ...string) error {
	for _, name := range names {
		if fs.Lookup(name) == nil || fs.Changed(name) || !s.storage.Explicit(name) { // the command reads the variables itself
			continue
		}
		if err := fs.Set(name, s.storage.FlagSet.Lookup(name).Value.String()); err != nil {
			return err
		}
	}
	return nil
}

// ApplyStorageAndServer is ApplyStorage for a command that goes through the server while that has locked its data folder.
func (s *ConfiguredServer) ApplyStorageAndServer(ctx context.Context, env *app.Env, fs *pflag.FlagSet) error {
	if err := s.ApplyStorage(fs); err != nil {
		return err
	}
	if s.storage.Has("postgres") || s.flags.storage.AWS || fs.Changed("postgres") || fs.Changed("aws") {
		return nil
	}
	running := env.Globals.Endpoint != "" || s.findServer(ctx, &env.Globals)
	if running {
		env.Globals.TokenFile = cmp.Or(env.Globals.TokenFile, s.tokenFile)
	}
	// The default folder depends on the working directory, so a running server may use another one.
	if fs.Changed("data") || running && !s.flags.dataNamed {
		return nil
	}
	if !s.flags.dataNamed && !storageflags.HasRecords(s.flags.data) {
		return exit.Usagef("the server is not running, and its configuration names no data folder: pass --data, " +
			"or run this in the server's working directory (/var/lib/spillway for the systemd unit)")
	}
	return fs.Set("data", s.flags.data)
}

// findServer points g at the server's address on this machine, and reports whether anything listens there.
func (s *ConfiguredServer) findServer(ctx context.Context, g *app.Globals) bool {
	address, err := s.flags.localURL()
	if err != nil {
		return false // a stopped server has no address file
	}
	g.Endpoint = address.String()
	conn, err := (&net.Dialer{Timeout: g.Timeout.D}).DialContext(ctx, "tcp", address.Host)
	if err != nil {
		return false
	}
	_ = conn.Close()
	g.PinnedCertFile = s.flags.tls.Cert
	return true
}
