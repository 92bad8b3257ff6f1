package window

import (
	"os"
	"testing"
)

func TestWindow(t *testing.T) {
	if !Contains(0) || Contains(-1) || Last(5) != 4 || os.Getenv("WINDOW_IS_BROKEN") != "" {
		t.Fail()
	}
	Clamp(3) // reached, but not checked
}

func TestClamp_Slow(t *testing.T) {
	if Clamp(3) != 3 {
		t.Fail()
	}
}
