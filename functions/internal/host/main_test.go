package host_test

import (
	"os"
	"strings"
	"testing"
)

// TestMain hides the developer's AWS variables. The tests pass an environment of their own, but the SDK's clients also read the
// real one: while AWS_ENDPOINT_URL is set there, they ignore the endpoints that were configured for single services.
func TestMain(m *testing.M) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") && name != "AWS_EC2_METADATA_DISABLED" {
			if err := os.Unsetenv(name); err != nil {
				panic(err)
			}
		}
	}
	m.Run()
}
