package servercmd

import (
	"slices"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// applyServerConfig sets the storage flags of restore from a server's configuration file. As in serve, flags and variables
// override the file. It does not read the token and TLS files, which a new machine may not have yet.
func applyServerConfig(env *app.Env, fs *pflag.FlagSet, file string, fromBucket bool) error {
	fresh := env.WithoutFlags()
	serve, f := newServeParser(fresh)
	f.config = file
	sources := setting.Sources{}
	if err := loadSettings(fresh, serve, f, sources); err != nil {
		return err
	}
	configured := storageSelection{fs: serve.Flags(), sources: sources}
	var names []string
	switch {
	case fs.Changed("data"):
	case configured.has("postgres"):
		names = slices.Concat([]string{"postgres", "bucket", "region"}, postgresOptions, bucketOptions)
	case !fs.Changed("postgres"):
		names = []string{"data", "aws"}
	}
	if fromBucket {
		names = append(names, backupOptions...)
	}
	for _, name := range names {
		if fs.Changed(name) || !configured.explicit(name) { // restore reads the variables itself
			continue
		}
		if err := fs.Set(name, serve.Flag(name).Value.String()); err != nil {
			return err
		}
	}
	return nil
}
