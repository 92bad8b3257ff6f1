package storageflags

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/lib/backup"
)

// NamedFolder reports whether --data or SPILLWAY_DATA names a folder, and stores the variable's value in data. For
// commands that can use a server instead, --endpoint overrides the variable.
func NamedFolder(env *app.Env, c *cobra.Command, data *string) bool {
	if c.Flags().Changed("data") {
		return true
	}
	folder := app.Getenv(env.LookupEnv, app.EnvData)
	if folder == "" || env.Globals.Endpoint != "" && c.Name() != "restore" {
		return false
	}
	*data = folder
	return true
}

// HasRecords reports whether a server or a restore has stored records in dir.
func HasRecords(dir string) bool {
	info, err := os.Stat(filepath.Join(dir, backup.MetaName))
	return err == nil && info.Mode().IsRegular() && info.Size() > 0
}

// IsBucketURL is true for any URL, so that a wrong scheme is not reported as a missing file.
func IsBucketURL(name string) bool {
	return strings.Contains(name, "://") || strings.HasPrefix(name, "s3:/")
}
