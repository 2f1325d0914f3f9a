package pgserver

import (
	"errors"
	"strings"
	"testing"
)

func TestMissingServerIsOneLineWithACommand(t *testing.T) {
	const ubuntu = "ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"22.04\"\n"
	for name, test := range map[string]struct {
		osRelease   string
		major       int
		downloadErr error
		want        string
	}{
		"macOS":             {want: ": brew install postgresql@18"},
		"macOS, a version":  {major: 16, want: ": brew install postgresql@16"},
		"an old Ubuntu":     {osRelease: ubuntu, downloadErr: errNotPackaged, want: "apt.postgresql.org.sh && sudo apt-get install postgresql-18"},
		"a failed download": {osRelease: ubuntu, downloadErr: errors.New("no route"), want: "(no route); set POSTGRES_BIN"},
		"Fedora":            {osRelease: "ID=fedora\nVERSION_ID=42", want: ": sudo dnf install postgresql-server"},
		"Fedora, a version": {osRelease: "ID=fedora\nVERSION_ID=42", major: 15, want: ": https://www.postgresql.org/download/"},
		"Rocky 9":           {osRelease: "ID=rocky\nID_LIKE='rhel centos fedora'\nVERSION_ID=9.4", want: ": sudo dnf module enable postgresql:16"},
		"Manjaro":           {osRelease: "ID=manjaro\nID_LIKE=arch", want: ": sudo pacman -S postgresql"},
		"an unknown system": {osRelease: "ID=nixos", want: ": https://www.postgresql.org/download/"},
	} {
		got := parseSystem("darwin", test.osRelease).explainMissingServer(test.major, test.downloadErr).Error()
		if !strings.Contains(got, test.want) || strings.Contains(got, "\n") {
			t.Errorf("%s: got %q, want one line with %q", name, got, test.want)
		}
	}
}
