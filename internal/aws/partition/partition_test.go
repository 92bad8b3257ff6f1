package partition

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestEveryRegionOfTheSDK(t *testing.T) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/aws/aws-sdk-go-v2").Output()
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "internal", "endpoints", "awsrulesfn", "partitions.json"))
	if err != nil {
		t.Fatal(err)
	}
	var model struct {
		Partitions []struct {
			Outputs struct{ DNSSuffix string }
			Regions map[string]any
		}
	}
	if err := json.Unmarshal(data, &model); err != nil || len(model.Partitions) < 8 {
		t.Fatalf("%d partitions, %v", len(model.Partitions), err)
	}
	for _, p := range model.Partitions {
		for region := range p.Regions {
			want := "https://lambda." + region + "." + p.Outputs.DNSSuffix
			if got := URL("lambda", region); got != want && !strings.HasSuffix(region, "-global") { // those are not regions
				t.Errorf("%s, want %s", got, want)
			}
		}
	}
}
