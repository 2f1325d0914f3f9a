package testenv

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// Operator signs accounts; a server trusts it by its key. Its methods, and those
// of its accounts, are for one goroutine, that of the test.
type Operator struct {
	tb       testing.TB
	key      nkeys.KeyPair
	claims   string // signed: what a server is told of the operator
	system   *Account
	accounts map[string]string // the signed claims, by public key
}

// Account signs its users. A change of its claims counts once it is signed, and
// the servers have loaded that.
type Account struct {
	*jwt.AccountClaims
	operator *Operator
	key      nkeys.KeyPair
}

// NewOperator returns an operator with a system account and no other.
func NewOperator(tb testing.TB) *Operator {
	tb.Helper()
	key, err := nkeys.CreateOperator()
	if err != nil {
		tb.Fatal(err)
	}
	o := &Operator{tb: tb, key: key, accounts: map[string]string{}}
	if o.claims, err = jwt.NewOperatorClaims(o.public(key)).Encode(key); err != nil {
		tb.Fatal(err)
	}
	o.system = o.NewAccount(jwt.OperatorLimits{})
	return o
}

// NewAccount returns a signed account with these limits of JetStream, and no
// others.
func (o *Operator) NewAccount(limits jwt.OperatorLimits) *Account {
	o.tb.Helper()
	key, err := nkeys.CreateAccount()
	if err != nil {
		o.tb.Fatal(err)
	}
	a := &Account{AccountClaims: jwt.NewAccountClaims(o.public(key)), operator: o, key: key}
	a.Limits.JetStreamLimits, a.Limits.JetStreamTieredLimits = limits.JetStreamLimits, limits.JetStreamTieredLimits
	a.Sign()
	return a
}

func (o *Operator) public(pair nkeys.KeyPair) string {
	o.tb.Helper()
	public, err := pair.PublicKey()
	if err != nil {
		o.tb.Fatal(err)
	}
	return public
}

// Sign signs the claims as they are now.
func (a *Account) Sign() {
	a.operator.tb.Helper()
	text, err := a.Encode(a.operator.key)
	if err != nil {
		a.operator.tb.Fatal(err)
	}
	a.operator.accounts[a.Subject] = text
}

// Creds writes the credentials file of a new user, with the permissions of
// deploy/nats/permissions.conf.
func (a *Account) Creds(path string, edits ...func(*jwt.UserClaims)) {
	tb := a.operator.tb
	tb.Helper()
	key, err := nkeys.CreateUser()
	if err != nil {
		tb.Fatal(err)
	}
	claims := jwt.NewUserClaims(a.operator.public(key))
	allowed := RelayUser(tb).Permissions
	claims.Pub.Allow, claims.Sub.Allow = allowed.Publish.Allow, allowed.Subscribe.Allow
	for _, edit := range edits {
		edit(claims)
	}
	token, err := claims.Encode(a.key)
	if err != nil {
		tb.Fatal(err)
	}
	seed, err := key.Seed()
	if err != nil {
		tb.Fatal(err)
	}
	text, err := jwt.FormatUserConfig(token, seed)
	if err != nil {
		tb.Fatal(err)
	}
	if err := os.WriteFile(path, text, 0o600); err != nil {
		tb.Fatal(err)
	}
}

// Trust gives an embedded server the operator and its accounts.
func (o *Operator) Trust(options *server.Options) {
	accounts := &server.MemAccResolver{}
	for public, text := range o.accounts {
		if err := accounts.Store(public, text); err != nil {
			o.tb.Fatal(err)
		}
	}
	options.TrustedKeys, options.AccountResolver, options.SystemAccount = []string{o.public(o.key)}, accounts, o.system.Subject
}

// Config is Trust for the configuration file of a server in a cluster. It knows
// the system account only: see Push.
func (o *Operator) Config() string {
	return fmt.Sprintf("operator: %s\nsystem_account: %s\nresolver: {type: full, dir: %s/jwt}\nresolver_preload: {%[2]s: %[4]s}\n",
		o.claims, o.system.Subject, StoreDir, o.accounts[o.system.Subject])
}

// Push signs the claims and has all servers of a cluster take them. It returns
// when they have.
func (a *Account) Push(nodes []*NATSProcess) {
	tb := a.operator.tb
	tb.Helper()
	a.Sign()
	creds := filepath.Join(tb.TempDir(), "system.creds")
	a.operator.system.Creds(creds, func(u *jwt.UserClaims) { u.Permissions = jwt.Permissions{} })
	nc, err := nats.Connect(nodes[0].URL(), nats.UserCredentials(creds))
	if err != nil {
		tb.Fatal(err)
	}
	defer nc.Close()
	Eventually(tb, "all servers to take an account", func() bool { // they may still look for each other
		answers, err := nc.SubscribeSync(nc.NewRespInbox())
		if err != nil {
			tb.Fatal(err)
		}
		defer answers.Unsubscribe()
		if err := nc.PublishRequest("$SYS.REQ.CLAIMS.UPDATE", answers.Subject, []byte(a.operator.accounts[a.Subject])); err != nil {
			tb.Fatal(err)
		}
		for range nodes {
			answer, err := answers.NextMsg(time.Second)
			if err != nil || !strings.Contains(string(answer.Data), `"code":200`) {
				return false
			}
		}
		return true
	})
}
