/*-------------------------------------------------------------------------
 *
 * owner_event_triggers.c
 *	  Event triggers of project owners.
 *
 * An event trigger runs with the privileges of the current role.  So an owner's
 * trigger is skipped for privileged roles, which includes extension scripts.
 * Login triggers remain reserved for superusers: they would run in sessions
 * that the proxy shares, and a faulty one would lock the owner out.
 *
 * OgelBase's own sessions that log in as an owner must not fire its triggers.
 * They cannot set event_triggers, which would also disable a superuser's, so they
 * set ogel.owner_event_triggers instead.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/indexing.h"
#include "catalog/pg_authid_d.h"
#include "catalog/pg_event_trigger.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type_d.h"
#include "commands/event_trigger.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "owner_event_triggers.h"
#include "owner_roles.h"
#include "parser/parse_func.h"
#include "commands/user.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

static ProcessUtility_hook_type next_utility_hook = NULL;
static needs_fmgr_hook_type next_needs_hook = NULL;
static fmgr_hook_type next_fmgr_hook = NULL;

static bool owner_event_triggers = true;

/* The user of the innermost statement.  A SECURITY DEFINER trigger hides it. */
static Oid	statement_user = InvalidOid;

/* Returns copies of the rows. */
static List *
all_triggers(void)
{
	Relation	catalog = table_open(EventTriggerRelationId, AccessShareLock);
	TableScanDesc scan = table_beginscan_catalog(catalog, 0, NULL);
	HeapTuple	tuple;
	List	   *triggers = NIL;

	while ((tuple = heap_getnext(scan, ForwardScanDirection)) != NULL)
		triggers = lappend(triggers, GETSTRUCT(heap_copytuple(tuple)));
	table_endscan(scan);
	table_close(catalog, AccessShareLock);
	return triggers;
}

/* A trigger that was dropped meanwhile counts as an owner's. */
static bool
may_fire(Oid function)
{
	Oid			users[] = {statement_user, GetUserId(), GetOuterUserId(), GetSessionUserId(), GetAuthenticatedUserId()};

	foreach_ptr(FormData_pg_event_trigger, trigger, all_triggers())
	{
		if (trigger->evtfoid == function && superuser_arg(trigger->evtowner))
			return true;
	}
	if (!owner_event_triggers && is_project_owner(GetSessionUserId()))
		return false;
	for (int i = 0; i < lengthof(users); i++)
		if (OidIsValid(users[i]) && (i == 0 || users[i] != users[i - 1]) && is_privileged_role(users[i]))
			return false;
	return true;
}

static Datum
skip_trigger(PG_FUNCTION_ARGS)
{
	PG_RETURN_VOID();
}

static bool
is_trigger_function(Oid function)
{
	return GetSysCacheOid1(PROCOID, Anum_pg_proc_prorettype, ObjectIdGetDatum(function)) == EVENT_TRIGGEROID;
}

static bool
needs_hook(Oid function)
{
	return is_trigger_function(function) || (next_needs_hook && next_needs_hook(function));
}

static void
function_called(FmgrHookEventType event, FmgrInfo *function, Datum *arg)
{
	if (next_fmgr_hook)
		next_fmgr_hook(event, function, arg);
	/* A direct call, which has an expression, raises PostgreSQL's error. */
	if (event == FHET_START && function->fn_expr == NULL && is_trigger_function(function->fn_oid) &&
		!may_fire(function->fn_oid))
		function->fn_addr = skip_trigger;
}

static void
set_owner(Oid trigger, Oid owner)
{
	Relation	catalog = table_open(EventTriggerRelationId, RowExclusiveLock);
	HeapTuple	tuple = SearchSysCacheCopy1(EVENTTRIGGEROID, ObjectIdGetDatum(trigger));

	if (!HeapTupleIsValid(tuple))
		elog(ERROR, "cache lookup failed for event trigger %u", trigger);
	((Form_pg_event_trigger) GETSTRUCT(tuple))->evtowner = owner;
	CatalogTupleUpdate(catalog, &tuple->t_self, tuple);
	changeDependencyOnOwner(EventTriggerRelationId, trigger, owner);
	table_close(catalog, RowExclusiveLock);
	CommandCounterIncrement();
}

/* Only PostgreSQL's catalog update runs as the superuser.  After an error, the abort restores the user. */
static bool
create_trigger(CreateEventTrigStmt *stmt)
{
	Oid			function;
	Oid			trigger;
	Oid			user;
	int			context;

	GetUserIdAndSecContext(&user, &context);
	if (!is_project_owner(user) || strcmp(stmt->eventname, "login") == 0)
		return false;
	function = LookupFuncName(stmt->funcname, 0, NULL, false);
	if (!object_ownercheck(ProcedureRelationId, function, user))
		aclcheck_error(ACLCHECK_NOT_OWNER, OBJECT_FUNCTION, get_func_name(function));
	stmt = copyObject(stmt);
	stmt->funcname = list_make2(makeString(get_namespace_name(get_func_namespace(function))), llast(stmt->funcname));
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	trigger = CreateEventTrigger(stmt);
	SetUserIdAndSecContext(user, context);
	CommandCounterIncrement();
	set_owner(trigger, user);
	return true;
}

static bool
alter_owner(AlterOwnerStmt *stmt)
{
	Oid			owner;
	Oid			trigger;

	if (stmt->objectType != OBJECT_EVENT_TRIGGER)
		return false;
	owner = get_rolespec_oid(stmt->newowner, false);
	trigger = get_event_trigger_oid(strVal(stmt->object), false);
	if (!object_ownercheck(EventTriggerRelationId, trigger, GetUserId()))
		aclcheck_error(ACLCHECK_NOT_OWNER, OBJECT_EVENT_TRIGGER, strVal(stmt->object));

	/*
	 * PostgreSQL omits this check, so an owner could give its trigger to a
	 * superuser.
	 */
	check_can_set_role(GetUserId(), owner);

	/*
	 * An upgrade also keeps the triggers of a role that is no longer an
	 * owner.
	 */
	if (!is_project_owner(owner) && !IsBinaryUpgrade)
		return false;
	set_owner(trigger, owner);
	return true;
}

/* PostgreSQL then runs the statement, and its privilege checks cover these changes too. */
static void
reassign_triggers(ReassignOwnedStmt *stmt)
{
	List	   *roles = roleSpecsToIds(stmt->roles);
	Oid			owner = get_rolespec_oid(stmt->newrole, true);

	if (!is_project_owner(owner))
		return;
	foreach_ptr(FormData_pg_event_trigger, trigger, all_triggers())
	{
		if (list_member_oid(roles, trigger->evtowner))
			set_owner(trigger->oid, owner);
	}
}

/* Returns whether the statement is complete. */
static bool
run_for_owner(Node *statement)
{
	if (XactReadOnly || IsInParallelMode())
		return false;
	if (IsA(statement, ReassignOwnedStmt))
		reassign_triggers((ReassignOwnedStmt *) statement);
	return (IsA(statement, CreateEventTrigStmt) && create_trigger((CreateEventTrigStmt *) statement)) ||
		(IsA(statement, AlterOwnerStmt) && alter_owner((AlterOwnerStmt *) statement));
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	Oid			outer_user = statement_user;

	if (run_for_owner(pstmt->utilityStmt))
		return;
	statement_user = GetUserId();
	PG_TRY();
	{
		next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	}
	PG_FINALLY();
	{
		statement_user = outer_user;
	}
	PG_END_TRY();
}

void
owner_event_triggers_install(void)
{
	DefineCustomBoolVariable("ogel.owner_event_triggers",
							 "Fires the event triggers of project owners. Only an owner's session can skip them.",
							 NULL,
							 &owner_event_triggers, true, PGC_USERSET, 0, NULL, NULL, NULL);
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
	next_needs_hook = needs_fmgr_hook;
	needs_fmgr_hook = needs_hook;
	next_fmgr_hook = fmgr_hook;
	fmgr_hook = function_called;
}
