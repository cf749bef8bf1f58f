// A module of its own, so that users of the package do not depend on golang-jwt.
module chancery/bench

go 1.25.0

require (
	chancery v0.0.0
	github.com/golang-jwt/jwt/v5 v5.4.0
)

require (
	github.com/BurntSushi/toml v1.6.0 // indirect
	golang.org/x/net v0.51.0 // indirect
	golang.org/x/sys v0.42.0 // indirect
	golang.org/x/text v0.34.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260226221140-a57be14db171 // indirect
	google.golang.org/grpc v1.81.0 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

replace chancery => ../
