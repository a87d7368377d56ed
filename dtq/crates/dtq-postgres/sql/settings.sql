-- A queue outruns its statistics, so the planner is left only index scans and nested loops. The settings and the cached plans belong
-- to the functions, so they work behind a pooler, and never reach the application.
SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan SET jit = off SET row_security = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET enable_hashagg = off SET enable_memoize = off SET enable_material = off
