-- The shared log of default:app in format 1, after one replica has closed and another has been killed.
-- These are its transactions:
--: pruned orbit1/u0sInGj7Tqytpyg2Ubv3-QAAAaLa29UXT26JWHWdAABAAAAAAAAABA/default/app/b/checking
--: finished orbit1/wCaarBc7QUeYQRkQ6QTVyAAAAaLa29YKT26JWHWdAABAAAAAAAAABQ/default/app/b/checking
--: aborted orbit1/dljipg_UTzKgCQrQKpVOwAAAAaLa29Y1T26JWHWdAABAAAAAAAAABg/default/app/b/checking
--: refused orbit1/mchPJ3DmTIiCfQX-5v8lHAAAAaLa29ZVT26JWHWdAABAAAAAAAAABw/default/app/b/checking
--: unfinished orbit1/7FLeQ2R_S7-i9px5iXWB1QAAAaLa29fAT26JWHWdAABAAAAAAAAAEQ/default/app/b/checking
CREATE TABLE IF NOT EXISTS orbit_coordinators (
    node text COLLATE "C" PRIMARY KEY,
    log_id bigint NOT NULL UNIQUE,
    origin text NOT NULL,
    is_rewound boolean NOT NULL
);
COMMENT ON TABLE orbit_coordinators IS 'orbit_net format 1';
CREATE TABLE IF NOT EXISTS orbit_slots (
    log_id bigint PRIMARY KEY,
    family bigint NOT NULL REFERENCES orbit_coordinators (log_id) ON DELETE CASCADE,
    is_held boolean NOT NULL,
    floor bigint NOT NULL,
    horizon bigint NOT NULL,
    beat bigint NOT NULL,
    seen timestamptz NOT NULL
) WITH (fillfactor = 30);
CREATE TABLE IF NOT EXISTS orbit_decisions (
    log_id bigint REFERENCES orbit_slots ON DELETE CASCADE,
    number bigint,
    id uuid NOT NULL,
    record text NOT NULL,
    finished boolean NOT NULL,
    refusal text,
    PRIMARY KEY (log_id, number)
);
CREATE INDEX IF NOT EXISTS orbit_decisions_unfinished ON orbit_decisions (log_id) WHERE NOT finished;
INSERT INTO public.orbit_coordinators VALUES ('default:app', 5723663189457829888, '7726509444849667250/16384', false);
INSERT INTO public.orbit_slots VALUES (5723663189457829888, 5723663189457829888, true, 4611686018427387921, 4611686018427387909, 20, '2027-01-03 09:22:50.469551+00');
INSERT INTO public.orbit_slots VALUES (5723663189457829889, 5723663189457829888, false, 4611687117939015680, 0, 16, '1970-01-01 00:00:00+00');
INSERT INTO public.orbit_decisions VALUES (5723663189457829888, 4611686018427387909, 'c0269aac-173b-4147-9841-1910e904d5c8', '["decided",["c0269aac-173b-4147-9841-1910e904d5c8","default:app",1798968169994,5723663189457829888,4611686018427387909,0],["b","s","checking"],["c","s","savings"]]', true, NULL);
INSERT INTO public.orbit_decisions VALUES (5723663189457829888, 4611686018427387911, '99c84f27-70e6-4c88-827d-05fee6ff251c', '["decided",["99c84f27-70e6-4c88-827d-05fee6ff251c","default:app",1798968170069,5723663189457829888,4611686018427387911,0],["b","s","checking"],["c","s","savings"]]', false, '"c/savings: c/savings cannot commit 99c84f27-70e6-4c88-827d-05fee6ff251c@default:app: its local state is unknown"');
INSERT INTO public.orbit_decisions VALUES (5723663189457829888, 4611686018427387921, 'ec52de43-647f-4bbf-a2f6-9c79897581d5', '["decided",["ec52de43-647f-4bbf-a2f6-9c79897581d5","default:app",1798968170432,5723663189457829888,4611686018427387921,0],["b","s","checking"],["c","s","savings"]]', false, NULL);
-- A dump is a copy, which an operator must accept.
UPDATE orbit_coordinators SET origin = concat((pg_control_system()).system_identifier, '/', 'orbit_coordinators'::regclass::oid);
