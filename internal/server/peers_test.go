package server

import "testing"

func TestAdvertisedURL(t *testing.T) {
	for _, c := range []struct{ setting, listening, want string }{
		{"", "http://127.0.0.1:81", "http://127.0.0.1:81"},
		{"", "https://[::1]:81", "https://[::1]:81"},
		{"", "http://[::]:81", ""},
		{"", "http://0.0.0.0:81", ""},
		{"192.0.2.1", "https://[::]:81", "https://192.0.2.1:81"},
		{"2001:db8::1", "http://[::]:81", "http://[2001:db8::1]:81"},
		{"spillway-1", "http://[::]:81", "http://spillway-1:81"},
		{"https://one.test/", "http://127.0.0.1:81", "https://one.test"},
	} {
		err := (&Config{AdvertiseURL: c.setting}).validateAdvertiseURL()
		if got := advertisedURL(c.setting, c.listening); got != c.want || err != nil {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
	for _, setting := range []string{
		"0.0.0.0", "*", "one.test:81", "https://[::]:81", "https://:81", "ftp://one.test", "https://one.test/path",
		"https://user:password@one.test", "http://one.test",
	} {
		config := Config{AdvertiseURL: setting, Access: Access{TLS: TLS{Cert: "cert.pem", Key: "key.pem"}}}
		if config.validateAdvertiseURL() == nil {
			t.Errorf("a server with TLS accepts %q", setting)
		}
	}
}
