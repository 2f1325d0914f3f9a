package testenv

import (
	"errors"
	"path/filepath"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
)

// AddCallout makes an auth callout decide about the account's users: those with the token get into the target
// account. serve starts the callout's service, once a server runs that trusts the operator.
func (a *Account) AddCallout(token string, target *Account) (serve func(url string)) {
	tb := a.operator.tb
	creds := filepath.Join(tb.TempDir(), "callout.creds")
	a.Creds(creds, func(u *jwt.UserClaims) {
		u.Permissions = jwt.Permissions{}
		a.EnableExternalAuthorization(u.Subject)
	})
	a.Authorization.AllowedAccounts.Add(target.Subject)
	a.Sign()
	return func(url string) {
		tb.Helper()
		nc, err := nats.Connect(url, nats.UserCredentials(creds))
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(nc.Close)
		_, err = nc.Subscribe("$SYS.REQ.USER.AUTH", func(m *nats.Msg) {
			if err := a.answerCallout(m, token, target); err != nil {
				tb.Error(err)
			}
		})
		if err = errors.Join(err, nc.Flush()); err != nil {
			tb.Fatal(err)
		}
	}
}

func (a *Account) answerCallout(m *nats.Msg, token string, target *Account) error {
	request, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
	if err != nil {
		return err
	}
	response := jwt.NewAuthorizationResponseClaims(request.UserNkey)
	response.Audience = request.Server.ID
	if request.ConnectOptions.Token != token {
		response.Error = "wrong token"
	} else if response.Jwt, err = jwt.NewUserClaims(request.UserNkey).Encode(target.key); err != nil {
		return err
	}
	signed, err := response.Encode(a.key)
	if err != nil {
		return err
	}
	return m.Respond([]byte(signed))
}
