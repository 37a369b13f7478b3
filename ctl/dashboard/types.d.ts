// The types that the page's modules share: what src/ sends, and the arguments of lib/dom.js. This file is not served.

/** The JSON body of each `GET /api/ROUTE`. Times are seconds since the epoch. */
export interface Responses {
  // src/feed.rs
  state: State;
  // src/diagnosis.rs
  causes: { total: number; chains: Chain[]; counts?: Counts };
  map: Graph;
  history: { revisions: Revision[] };
  // src/usage.rs
  usage: { error: string | null; latest: Usage };
  // src/charts.rs
  charts: Series & { hasHistory: boolean; warnings: string[]; error: string | null };
  // src/marks.rs
  marks: { marks: Mark[]; warnings: string[] };
  // src/log_history.rs
  'log-history': {
    lines: { time: string; pod: string; container: string; text: string }[];
    warnings: string[];
    isTruncated: boolean;
  };
  // src/alerts.rs. Its times are RFC 3339.
  alerts: {
    grace: string;
    problems: string[];
    alerts: Alert[];
    silences: Silence[];
    receivers: Receiver[];
    maySilence: boolean;
  };
  // src/app_page/mod.rs
  app: { objects: TreeNode[]; releases: Release[]; comparedRuns: number[]; releasesError: string | null };
  'app-changes': { objects: ObjectChange[] };
  // src/servers.rs. The quorum is `null` with an external etcd.
  servers: {
    quorum: { voters: number; reachable: number; needed: number; leader: string | null } | null;
    backups: { server: string; last: number | null; isFailing: boolean }[];
    warnings: { node: string; message: string }[];
  };
  // src/claims.rs
  storage: { claims: Claim[] };
  'deleted-volumes': { volumes: DeletedVolume[]; unreachable: string[] };
  // src/rights.rs
  rights: { denied: Denied };
  // src/undo.rs
  changes: { changes: Change[]; warnings: string[] };
  // src/apps.rs
  apps: { apps: App[]; isForbidden: boolean };
  // src/drain.rs
  drain: { pods: DrainedPod[]; moves: ClaimMove[]; serving: Key[]; warnings: string[] };
  // src/transfers.rs. `strays` are the other claims of its Pods that are not on the new node.
  transfer:
    | { state: 'requested' }
    | { state: 'running'; note: string; received: number; total: number }
    | { state: 'done'; warnings: string[]; strays: string[] }
    | { state: 'failed'; error: string };
  // src/events.rs
  events: { total: number; events: ClusterEvent[] };
  // src/resources.rs
  kinds: { kinds: Kind[] };
  table: { columns: ServerColumn[]; rows: ServerRow[]; isTruncated: boolean };
  object: { object: KubeObject; yaml: string; isHidden: boolean };
}

/** The JSON body of each `POST /api/ROUTE`. */
export interface PostResponses {
  link: unknown;
  // src/actions.rs. `name` is that of a created object.
  action: { name?: string };
  // src/alerts.rs
  silence: { id: string };
  unsilence: unknown;
  // src/app_page/mod.rs
  app: unknown;
  // src/undo.rs. `before` is empty for a deleted object, and `to` is RFC 3339.
  undo: {
    before: string;
    after: string;
    notes: string[];
    to: string;
    change: Change | null;
    isOnlyOfFiles: boolean;
    outcome: string;
    digest: string;
  };
  // src/drain.rs
  drain: { pods: DrainedPod[] };
  outages: { down: string[] };
  // src/transfers.rs. It is empty if the claim is on that node already.
  transfer: { volume?: string; id?: string; waiting?: string };
  'cancel-transfer': unknown;
  // src/edit.rs
  edit: { before: string; after: string; merged: string; conflicts: string[]; ignored: string[] };
}

/** The query of a request. Empty values are left out. */
export type Params = Record<string, string | number | boolean | null | undefined>;

/** `unknown` stands for an object that shows nothing wrong, and that the nodes have not reported on. */
export type Health = 'healthy' | 'unknown' | 'notice' | 'progressing' | 'degraded' | 'broken';

/** Identifies an object. A cluster-scoped one has an empty namespace, or none. */
export type Key = { kind: string; namespace?: string; name: string };

/** A cell of a kubectl table. The object is a text around an age, which the page keeps current. */
export type Cell = string | number | boolean | null | { before: string; at: number; after: string };

export interface State {
  /** Whether `rows` has all rows. Otherwise it has those that changed, with `null` for a removed one. */
  isComplete: boolean;
  /** By `KIND/NAMESPACE/NAME`. */
  rows: Record<string, RowFields | null>;
  revision: number;
  now: number;
  cluster: Cluster;
}

export interface Cluster {
  server: string;
  version: string;
  isLoaded: boolean;
  /** Whether the nodes and the custom kinds have been checked recently. */
  isChecked?: boolean;
  /** The only namespace that is shown, if not all are. */
  namespace: string | null;
  notes: string[];
  error: string | null;
  /** The kinds that could not be listed. */
  unlisted: string[];
}

/** A live row as src/rows.rs sends it. */
export interface RowFields {
  health: Health;
  created: number | null;
  labels: Record<string, string> | null;
  /** By column name. A node also has its allocatable cores and bytes. */
  cells: Record<string, Cell | undefined> & { cpu?: number; memory?: number };
}

/** A live row as lib/store.js keeps it. */
export type Row = Key & RowFields & { id: string };

/** The fields of `diagnose::Cause` that the page shows. */
export interface Cause {
  object: Key;
  health: Health;
  text: string;
  details: string[];
  causes: Cause[];
  /** How many further causes were left out. */
  more: number;
}

export interface Chain {
  cause: Cause;
  steps: string[];
}

export interface Graph {
  nodes: { id: string; health: Health }[];
  /** Indexes of `nodes`, in the direction from Ingress to node. */
  edges: [from: number, to: number][];
  /** The IDs of the object's own Pods. */
  pods: string[];
  autoscalers: Autoscaler[];
}

export interface Autoscaler {
  id: string;
  health: Health;
  /** The ID of what it scales. */
  workload: string;
  isAsleep: boolean;
  lastScaled: number | null;
  cells: Record<string, Cell | undefined>;
}

/** It has times only while its node keeps it as deleted. */
export interface DeletedVolume {
  namespace: string;
  claim: string;
  volume: string;
  state: 'Deleted' | 'Deleting' | 'Restoring' | 'Retained';
  node: string;
  bytes: number | null;
  deleted: number | null;
  expires: number | null;
}

/** What is unknown is `null`, and sizes are bytes. */
export interface Claim {
  id: string;
  /** IDs, like `workloads`. */
  pods: string[] | null;
  workloads: string[] | null;
  node: string | null;
  size: number | null;
  used: number | null;
  isBound: boolean;
  isLocal: boolean | null;
  isEnforced: boolean | null;
  lastBackup: number | null;
  /** The newest backup that would outlast the claim's node. Without a node, it is outside the cluster. */
  backupCopy: { time: number; node: string | null } | null;
  isBackupOnOwnNode: boolean;
  /** `null` if it has none, unless there is a `standbyError`. */
  standby: {
    node: string | null;
    phase: 'Current' | 'Behind' | 'Pending';
    ageSeconds: number | null;
    /** The most that a failover loses. It is set once the claim's node or disk is lost, and does not grow. */
    lossSeconds: number | null;
    diskFailed: number | null;
    intervalSeconds: number;
    reachable: boolean;
    automatic: boolean;
    problem: string | null;
    obstacle: string | null;
  } | null;
  standbyError: string | null;
  loss: 'standby' | 'backup' | 'everything' | 'external' | 'empty' | 'unknown';
}

export interface Revision {
  number: number;
  created: number;
  cause: string | null;
  changes: string[];
  yaml: string;
}

/** By the ID of a Pod or node. */
export type Usage = Record<string, [cores: number, bytes: number] | undefined>;

/** How many objects have each health, by kind. A kind that could not be listed is missing. */
export type Counts = Record<string, [Health, number][] | undefined>;

export interface Series {
  times: number[];
  /** The usual seconds between two times. */
  step: number;
  /** The end of the time axis, if it is not the last time. */
  to: number | null;
  /** By the names in monitor/api/src/usage.rs, with a value for each time. */
  metrics: Record<string, (number | null)[] | undefined>;
  /** For a workload, the Ingresses and routes whose requests the metrics include. */
  routes?: string[];
}

export interface Mark {
  time: number;
  /** The ID of the object that changed. */
  object: string;
  isRollout: boolean;
  text: string;
  details: string[];
}

export interface DrainedPod {
  /** Empty in the entry of a claim or workload that has no Pod on the node. */
  uid: string;
  /** With its namespace. */
  name: string;
  state: 'evict' | 'move' | 'down' | 'affected' | 'stay' | 'refuse' | 'wait' | 'terminating';
  reason: string;
}

/** Claims that a drain moves together. */
export interface ClaimMove {
  namespace: string;
  claims: string[];
  node: string;
  /** The UIDs of the Pods that must be evicted first. */
  unmanaged: string[];
  /** The StatefulSet members that it waits for. */
  turns: { last: string; next: string }[];
}

/** What the user may not do to an object. */
export type Denied = Record<'create' | 'update' | 'patch' | 'scale' | 'delete', boolean>;

/** The fields of `monitor_api::changes::Change` that the page shows. */
export interface Change {
  time: number;
  user: string;
  action: 'created' | 'updated' | 'deleted';
  fields: { path: string; old: string | null; new: string | null }[];
  /** How many changed fields are not in `fields`. */
  omitted: number;
}

/** An object of an App. It has no health if it is missing, or if its kind is not examined. */
export interface TreeNode {
  id: string;
  health: Health | null;
  isMissing: boolean;
  children: TreeNode[];
  /** How many further children were left out. */
  more: number;
}

/** A good release of an App. */
export interface Release {
  id: string;
  revision: string;
  subject: string;
  canRollBack: boolean;
}

/** An object that differs between two releases. The texts are `null` if they are too long. */
export interface ObjectChange {
  title: string;
  action: 'added' | 'removed' | 'changed';
  before: string | null;
  after: string | null;
}

export interface Alert {
  fingerprint: string;
  name: string;
  state: 'pending' | 'firing' | 'silenced';
  severity: 'critical' | 'warning';
  object: Key;
  summary: string;
  description: string;
  since: string;
}

export interface App {
  namespace: string;
  name: string;
  created: number | null;
  health: Health;
  /** As `cox app list` prints it. */
  state: string;
  source: string;
  /** The last good revision, or nothing. */
  live: string;
  problem: string;
}

/** An entry of an App's `status.runs`. */
export interface AppRun {
  number: number;
  revision: string;
  subject?: string;
  trigger?: string;
  retries?: number;
  unchanged?: boolean;
  promotedFrom?: string;
  warnings?: string[];
  /** How the first new replica does beside the old ones. */
  canary?: string;
  outcome: string;
  startedAt: string;
  steps?: { step: string; milliseconds?: number | null }[];
  failure?: { step: string; message: string } | null;
}

export interface Silence {
  id: string;
  target: string;
  until: string;
  comment: string;
}

export interface Receiver {
  name: string;
  type: string;
  url: string;
  queued: number;
  dropped: number;
  error: string | null;
  failingSince: string | null;
}

export interface ClusterEvent {
  id: string;
  /** The ID of the object that the event is about. */
  object: string;
  type: string;
  reason: string;
  message: string;
  count: number;
  time: number | null;
}

export interface Kind {
  /** Includes the group, unless that is a well-known one. */
  kind: string;
  api: string;
  resource: string;
  isNamespaced: boolean;
  canDelete: boolean;
  canScale: boolean;
}

export interface ServerColumn {
  name: string;
  type: string;
  priority: number | null;
}

export interface ServerRow {
  namespace: string;
  name: string;
  created: number | null;
  cells: Cell[];
}

/**
 * The fields that the page reads of an object, as built-in kinds have them. A custom resource can have anything under
 * `spec` and `status`, so code that runs for every kind must check those values.
 */
export interface KubeObject {
  metadata: {
    name: string;
    namespace?: string;
    uid?: string;
    resourceVersion?: string;
    creationTimestamp?: string;
    deletionTimestamp?: string;
    labels?: Record<string, string>;
    annotations?: Record<string, string>;
    ownerReferences?: OwnerReference[];
  };
  spec?: Spec;
  status?: {
    conditions?: { type?: string; status?: string; message?: string }[];
    containerStatuses?: ContainerStatus[];
    initContainerStatuses?: ContainerStatus[];
    runs?: AppRun[];
    held?: boolean;
  };
  /** Of a Secret or ConfigMap. */
  data?: Record<string, string | null>;
}

export interface OwnerReference {
  apiVersion: string;
  kind: string;
  name: string;
}

interface Spec {
  replicas?: number | null;
  unschedulable?: boolean;
  suspend?: boolean;
  promoteOnly?: boolean;
  /** As a Service has it. */
  selector?: Record<string, string>;
  template?: { spec?: Spec };
  jobTemplate?: { spec?: Spec };
  containers?: Container[];
  initContainers?: Container[];
  ephemeralContainers?: Container[];
}

interface Container {
  name: string;
  image?: string;
}

interface ContainerStatus {
  name: string;
  ready: boolean;
  restartCount: number;
}

/** The content of an element. `null`, `undefined`, `false` and the empty string add nothing. */
export type Child = Node | string | number | null | undefined | false | Child[];

type Style = { [Name in keyof CSSStyleDeclaration]?: string | number };
type HandlerName = Extract<keyof GlobalEventHandlers, `on${string}`>;

/** An element's attributes and event handlers. `null`, `undefined` and `false` leave an attribute out. */
export type Attributes = Partial<Pick<GlobalEventHandlers, HandlerName>> & {
  style?: Style;
  [name: string]: string | number | boolean | null | undefined | Style | GlobalEventHandlers[HandlerName];
};

/** A tag name with its classes, such as `div.card.wide`. */
export type Tag = keyof HTMLElementTagNameMap | `${keyof HTMLElementTagNameMap}.${string}`;

/** The element that a `Tag` makes. */
export type ElementOf<T extends string> = T extends `${infer Name}.${string}`
  ? ElementOf<Name>
  : T extends keyof HTMLElementTagNameMap
    ? HTMLElementTagNameMap[T]
    : never;
