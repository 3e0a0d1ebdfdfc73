"""Connection strings, ``PG*`` variables, and the password and service files. Nothing here connects."""

import os
import traceback

import pytest

from orbit_net._transports.common.postgres.settings import Host, PostgresSettings
from orbit_net.errors import ConfigurationError
from orbit_net.node import StateSettings
from support.state_stores import store_of

pytestmark = pytest.mark.once

URL = "postgresql://orbit@db"


def load(text, **environment):
    return PostgresSettings.load(text, {"PGSYSCONFDIR": os.environ["PGSYSCONFDIR"], **environment})


def summary(settings):
    hosts, parameters = ",".join(map(str, settings.hosts)), settings.parameters
    return f"{settings.user} {parameters.get('password')} {hosts} {settings.database} {parameters['sslmode']}"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        # libpq's forms
        (
            "postgresql://u@a:123,b,[2001:db8::1]:456/d?target_session_attrs=any",
            "u None a:123,b:5432,2001:db8::1:456 d prefer",
        ),
        ("postgresql:///d?host=a,b&port=5433&user=u&password=p%26+&ssl=true", "u p&+ a:5433,b:5433 d require"),
        ("postgresql://u@%2Fvar%2FLib/d", "u None /var/Lib:5432 d prefer"),
        ("postgresql://u:a#b@h/d?sslmode=verify-full&ssl=true", "u a#b h:5432 d verify-full"),
        (" host = a,b\tport=1,2\nuser=u password='a \\'b\\\\' dbname=x\\ y ", "u a 'b\\ a:1,b:2 x y prefer"),
        ("hostaddr=10.0.0.1 user=u requiressl=1 password=a=b;c", "u a=b;c 10.0.0.1:5432 u require"),
        # what 0.2.0 accepted
        ("POSTGRES://u:p@ss:%zz@h:0\r\n", "u p@ss:%zz h:5432 u prefer"),
        ("postgresql://u@h:/?host=&sslcert&&", "u None h:5432 u prefer"),
        ("postgresql://u@h:7/d?host=/run/x", "u None /run/x:7 d prefer"),
        (f"{URL}?sslrootcert=ca", "orbit None db:5432 orbit verify-full"),
        (f"{URL}?sslrootcert=ca&sslmode=prefer", "orbit None db:5432 orbit verify-ca"),
        (f"{URL}?sslcert=c", "orbit None db:5432 orbit require"),
        # Neon, twice
        (
            "postgresql://o:p@ep-a-1-pooler.neon.example/neondb?sslmode=require&channel_binding=require",
            "o p ep-a-1-pooler.neon.example:5432 neondb require",
        ),
        (
            "postgres://o:p@neon.example/d?options=endpoint%3Dep-a-1&connect_timeout=15",
            "o p neon.example:5432 d prefer",
        ),
        # Supabase, twice
        (
            "postgres://postgres.ref:p@supabase.example:6543/postgres?sslmode=require&supa=base-pooler.x",
            "postgres.ref p supabase.example:6543 postgres require",
        ),
        (
            "postgresql://postgres.ref:p@supabase.example:6543/d?pgbouncer=true",
            "postgres.ref p supabase.example:6543 d prefer",
        ),
        # RDS
        (
            "host=rds.example port=5432 dbname=d user=u sslmode=verify-full sslrootcert=./global-bundle.pem",
            "u None rds.example:5432 d verify-full",
        ),
        # Heroku
        ("postgres://u1:p2@ec2-1-2.compute.example:5432/d3", "u1 p2 ec2-1-2.compute.example:5432 d3 prefer"),
        # Azure, three times
        ("postgres://u@srv:p@azure.example/d?sslmode=require", "u@srv p azure.example:5432 d require"),
        ("postgresql://azure.example/d?user=u@srv&password=p&ssl=true", "u@srv p azure.example:5432 d require"),
        (
            "dbname='d' user='u@srv' host='azure.example' password='p' sslmode='require'",
            "u@srv p azure.example:5432 d require",
        ),
        # DigitalOcean
        (
            "postgresql://doadmin:p@do.example:25060/defaultdb?sslmode=require",
            "doadmin p do.example:25060 defaultdb require",
        ),
        # Cloud SQL
        ("postgresql://u:p@/d?host=/cloudsql/p:r:i", "u p /cloudsql/p:r:i:5432 d prefer"),
        # PlanetScale
        (
            "postgresql://u.b:p@ps.example:6432/d?sslmode=verify-full&sslrootcert=system&sslnegotiation=direct",
            "u.b p ps.example:6432 d verify-full",
        ),
    ],
)
def test_libpq_and_cloud_provider_connection_strings_are_parsed(text, expected):
    assert summary(load(StateSettings(postgres=text).postgres)) == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("postgresql://u:12/s3cret@h/d", "percent-encode"),
        ("postgresql://u:12?s3cret@h/d", "percent-encode"),
        ("postgresql://u:12?s3cret=x@h/d", "percent-encode"),
        ("postgresql://u:s3cret", "host or port is invalid"),
        ("postgresql://u@h?password=a&s3cret=b", "percent-encode"),
        ("postgresql://u:s3cret%00@h", "password must be text without NUL"),
        ("postgresql+psycopg://u:s3cret@h/d", "remove SQLAlchemy's"),
        ("jdbc:postgresql://h/d?password=s3cret", "neither starts with postgresql://"),
        ("password=a s3cret", "character 12"),
        ("password='s3cret", "character 1:"),
        ("dbname= password=s3cret", "password is part of the value before it"),
        ("host=h;Password=s3cret", "Password is part of the value before it"),
        ("application_name= sslmode=require", "sslmode is part of the value before it"),
        (f"{URL}?ssl_mode=require", "ssl_mode is not supported"),
        (f"{URL}?sslmode=", "sslmode must be disable, allow"),
        (f"{URL}?gssencmode=require", "GSSAPI is not supported"),
        (f"{URL}?sslcertmode=require", "require is not supported"),
        (f"{URL}?target_session_attrs=standby", "needs the primary"),
        (f"{URL}?require_auth=md5,!none", "require_auth must be"),
        (f"{URL}?connect_timeout=5s", "connect_timeout must be an integer"),
    ],
)
def test_invalid_connection_string_error_has_the_cause_and_no_password(text, cause):
    with pytest.raises(ConfigurationError, match=cause) as caught:
        StateSettings(postgres=text)
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    ("text", "variables", "cause"),
    [
        (URL, {"PGSSLMODE": "verify_full"}, "PGSSLMODE must be"),
        (URL, {"PGGSSENCMODE": "require"}, "PGGSSENCMODE must be"),
        (URL, {"PGSSLMODE": "verify-full", "PGSSLSNI": "0"}, "sslsni=0 is not supported"),
        (URL, {"PGSERVICE": "bank"}, "the service bank is not defined"),
        ("host=a,b,c port=1,2", {}, "port has 2 items, but host has 3"),
        ("host=a hostaddr=::1,::2", {}, "hostaddr has 2"),
        (f"{URL}:65536", {}, "at most 65535"),
    ],
)
def test_invalid_pg_variables_and_host_lists_are_rejected(monkeypatch, text, variables, cause):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(ConfigurationError, match=cause):
        store_of(state={"postgres": text})


def test_connection_string_overrides_service_file_which_overrides_variables(tmp_path):
    (file := tmp_path / "services").write_bytes(
        b"\xef\xbb\xbf[other]\r\nbad\r\n# x\r\n[bank]\r\nhost = h\r\nport=1\r\nsslmode=require\r\n[last]\r\nuser=x"
    )
    variables = {"PGSERVICEFILE": str(file), "PGHOST": "x", "PGUSER": "u\r", "PGPASSWORD": "p", "PGSSLMODE": "disable"}
    assert summary(load("service=bank port=2", **variables)) == "u p h:2 u require"
    assert summary(load("postgresql://", **variables, PGPORT="3", PGDATABASE="d")) == "u p x:3 d disable"
    assert PostgresSettings.load("user=u password=a", variables, "b").password(Host("x", 1)) == "b"
    with pytest.raises(ConfigurationError, match="services:2: keyword=value"):
        load("service=other", **variables)


@pytest.mark.parametrize(
    ("query", "variables", "mode"),
    [
        ("", {"PGSSLMODE": "verify-full"}, "verify-full"),
        ("", {"PGREQUIRESSL": "1"}, "require"),
        ("", {"PGSSLCRL": "crl"}, "verify-ca"),
        ("?sslmode=require", {"PGSSLROOTCERT": "ca"}, "verify-ca"),
        ("?sslmode=disable", {"PGSSLMODE": "require"}, "disable"),
        ("", {"PGSSLMODE": "disable"}, "prefer"),
        ("?sslrootcert=ca", {"PGSSLMODE": "require"}, "verify-full"),
    ],
)
def test_environment_variables_can_raise_but_never_lower_the_sslmode_of_a_postgres_url(query, variables, mode):
    assert load(URL + query, **variables).parameters["sslmode"] == mode


@pytest.mark.parametrize(
    ("variable", "value", "query"),
    [
        ("PGHOSTADDR", "::1", "hostaddr=::1"),
        ("PGPORT", "1", "port=1"),
        ("PGDATABASE", "x", "dbname=x"),
        ("PGOPTIONS", "-c search_path=app -c role=limited", "options=-csearch_path%3Dapp"),
    ],
)
def test_pg_variable_that_would_redirect_a_url_is_refused_until_the_url_decides(variable, value, query):
    name = query.partition("=")[0]
    with pytest.raises(ConfigurationError, match=f"{variable} .* put {name} into the URL"):
        load(URL, **{variable: value})
    assert load(f"{URL}?{query}", **{variable: value}) == load(f"{URL}?{query}")


def test_pg_variables_that_agree_with_a_url_are_accepted():
    settings = load(URL, PGHOST="x", PGPORT="5432", PGDATABASE="orbit", PGOPTIONS="-c role=limited")
    assert (settings.hosts, settings.database) == ((Host("db", 5432),), "orbit")
    assert settings.parameters["options"] == "-c role=limited"


def password_in(tmp_path, content, host="db", mode=0o600):
    (file := tmp_path / "pgpass").write_bytes(content)
    file.chmod(mode)
    settings = load(f"host={host} user=orbit dbname=bank", PGPASSFILE=str(file))
    return settings.password(settings.hosts[0])


@pytest.mark.parametrize(
    ("content", "host", "expected"),
    [
        (b"#db:*:*:*:no\n\ndb:1:*:*:no\n*:*:*:ann:no\n\\*:*:*:*:no\ndb:5432:bank:orbit:yes\n*:*:*:*:no", "db", "yes"),
        (b"\\:\\:1:*:*:*:a\\:b\\\\ #c :comment", "::1", "a:b\\ #c "),
        (b"localhost:*:*:*:yes", "/var/run/postgresql", "yes"),
        ("db:*:*:*:größe\r\n".encode("utf-8-sig"), "db", "größe"),
        (b"# caf\xe9\ndb:*:*:*:caf\xe9", "db", "caf\udce9"),
    ],
)
def test_first_matching_entry_of_the_password_file_is_used(tmp_path, content, host, expected):
    assert password_in(tmp_path, content, host) == expected


@pytest.mark.parametrize(
    ("content", "mode", "cause"),
    [
        (b"*:*:*:*:s3cret", 0o640, "change its mode to 600"),
        (b"other:*:*:*:s3cret", 0o600, "no entry for db:5432:bank:orbit"),
        (b"\ndb:bank:orbit:s3cret", 0o600, "line 2 is not host:port"),
    ],
)
def test_unusable_password_file_is_explained(tmp_path, content, mode, cause):
    if mode != 0o600 and os.name != "posix":
        pytest.skip("not applicable: Windows has no file modes")
    with pytest.raises(ConfigurationError, match=cause) as caught:
        password_in(tmp_path, content, mode=mode)
    assert "s3cret" not in str(caught.value)
