package cli

import (
	"strings"
	"testing"
	"time"
)

func TestServeBackupSettings(t *testing.T) {
	writeStorageFiles(t)
	for line, want := range map[string]time.Duration{
		"--backup-to s3://b/p": 72 * time.Hour,
		"--backup-to s3://b --backup-history 1h --region r --bucket-endpoint http://127.0.0.1:1 --bucket-path-style": time.Hour,
		"SPILLWAY_BACKUP_TO=s3://b/p SPILLWAY_BACKUP_HISTORY=7d":                                                     7 * 24 * time.Hour,
	} {
		got, _, output := selectStorage(t, commandLine("serve "+line)...)
		if got == nil || got.Backup.Bucket == nil || got.Backup.History != want || got.Backup.TakeOver || got.Shared != nil {
			t.Errorf("%s: got %+v and %q, want a history of %v", line, got, output, want)
		}
	}
	if got, _, output := selectStorage(t, commandLine("serve --backup-to s3://b --backup-take-over")...); got == nil || !got.Backup.TakeOver {
		t.Errorf("--backup-take-over has no effect: %s", output)
	}
	for line, want := range map[string]string{
		"--backup-to=":                            "--backup-to: is empty",
		"SPILLWAY_BACKUP_TO=":                     "--backup-to: is empty",
		"--backup-history 2h":                     "--backup-history: only with --backup-to",
		"--backup-take-over":                      "--backup-take-over: only with --backup-to",
		"--backup-to s3://b --backup-history 59m": "must be at least 1h, not 59m",
		"--backup-to s3://b --backup-history 0s":  "must be at least 1h",
		"--backup-to s3://b --postgres DB":        "cannot be used with --postgres",
		"--backup-to s3://b SPILLWAY_POSTGRES=DB": "cannot be used with --postgres",
		"--backup-to s3://b --aws":                "cannot be used with --aws",
		"--backup-to s3://b --test-mode":          "cannot be used with --test-mode",
		"--backup-to s3://b --bucket b":           "--bucket: only with",
		"--backup-to s3://b --bucket-endpoint x":  "bucket-endpoint",
		"--backup-to /mnt/backup":                 "must be s3://BUCKET",
		"--backup-to s3://key:" + secret + "@b/p": "must be s3://BUCKET",
	} {
		for _, command := range []string{"serve ", "serve --check "} {
			if got, code, output := selectStorage(t, commandLine(command+line)...); got != nil || code != 2 || !strings.Contains(output, want) {
				t.Errorf("%s: got exit code %d and %q, want 2 and %q", command+line, code, output, want)
			}
		}
	}
}
