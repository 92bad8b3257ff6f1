package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	loopback = "127.0.0.1"
	account  = "000000000000"
	region   = "us-east-1"
	// dummyKey is the ID and the secret of both the emulator's credentials and the key for SQS and SNS, so that a client
	// needs only an endpoint.
	dummyKey = "test"
)

// accountPrefixes returns the prefixes of the variables that can select an account, credentials or an endpoint.
func accountPrefixes() []string { return []string{"AWS_", "CDK_", "SPILLWAY_"} }

// emulatorVariables returns groups of variables that direct AWS tools to the emulator, and away from the user's
// configuration files. They suffice once all variables with accountPrefixes are removed.
func emulatorVariables(endpoint string) [][]string {
	return [][]string{
		{"AWS_ENDPOINT_URL=" + endpoint, "AWS_ENDPOINT_URL_S3=" + endpoint},
		{"AWS_ACCESS_KEY_ID=" + dummyKey, "AWS_SECRET_ACCESS_KEY=" + dummyKey, "AWS_REGION=" + region, "AWS_DEFAULT_REGION=" + region},
		{"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull, "BOTO_CONFIG=" + os.DevNull},
		{"AWS_EC2_METADATA_DISABLED=true", "CDK_NOTICES=false", "CDK_DISABLE_CLI_TELEMETRY=true", "CDK_DISABLE_VERSION_CHECK=true"},
	}
}

// isolatedEnvironment returns the environment of every program that calls AWS APIs: the emulator, its functions, and the
// CDK. Of the user's environment it keeps only PATH. Home and temporary files are in tempDir.
func isolatedEnvironment(endpoint, tempDir, nodeDir string) []string {
	return append(slices.Concat(emulatorVariables(endpoint)...),
		"PATH="+nodeDir+string(os.PathListSeparator)+os.Getenv("PATH"), "LANG=C.UTF-8", "HOME="+tempDir, "TMPDIR="+tempDir,
		"CDK_HOME="+filepath.Join(tempDir, ".cdk"), // the CDK finds its cache without HOME
		// The emulator ignores TMPDIR for these folders, and removes containers if it finds a Docker daemon.
		"S3_DATA_DIR="+filepath.Join(tempDir, "s3"), "STATE_DIR="+filepath.Join(tempDir, "state"),
		"DOCKER_HOST=unix://"+filepath.Join(tempDir, "no-docker"),
	)
}

// buildEnvironment returns the environment of go, pip and npm. They call no AWS API, and need the user's proxies,
// registries and caches.
func buildEnvironment(tempDir string) []string {
	env := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return slices.ContainsFunc(accountPrefixes(), func(prefix string) bool { return strings.HasPrefix(variable, prefix) })
	})
	return append(env, "TMPDIR="+tempDir, "GOTMPDIR="+tempDir)
}

// shellScript returns POSIX shell commands that direct a user's shell to the local deployment, whatever it was
// configured for before. It keeps the proxies for other hosts, because package managers may need them.
func shellScript(d deployment, binDir, cdkDir string) string {
	lines := []string{
		// zsh rejects an unset without names, so one is always given.
		`unset AWS_PROFILE $(env | sed -nE 's/^((` + strings.Join(accountPrefixes(), "|") + `)[A-Za-z0-9_]*)=.*/\1/p')`,
	}
	endpoint := []string{"SPILLWAY_ENDPOINT=" + d.apiURL}
	if !d.usesTokens {
		endpoint = append(endpoint, "SPILLWAY_AUTH=iam")
	}
	for _, group := range append(emulatorVariables(d.emulatorURL),
		[]string{`no_proxy="` + loopback + `,${no_proxy:-${NO_PROXY:-}}"`}, []string{`NO_PROXY="$no_proxy"`},
		endpoint,
		[]string{"SPILLWAY_SQS_ACCESS_KEY_ID=" + dummyKey, "SPILLWAY_SQS_SECRET_ACCESS_KEY=" + dummyKey},
		[]string{"PATH=" + shellQuote(binDir) + `:"$PATH":` + shellQuote(cdkDir)}, // the user's own cdk comes first
	) {
		lines = append(lines, "export "+strings.Join(group, " "))
	}
	return strings.Join(lines, "\n") + "\n"
}

func shellQuote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
