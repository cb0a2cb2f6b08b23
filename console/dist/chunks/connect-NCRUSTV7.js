import{a as F}from"./chunk-JZ5SCLNE.js";import{a as M,b as K,d as Y}from"./chunk-6KT75BM3.js";import"./chunk-NNMPE57S.js";import{a as H}from"./chunk-SR6SY6XG.js";import{a as C,b as k,c as G}from"./chunk-R3ZAK7H2.js";import"./chunk-X52TIG6J.js";import{a as J}from"./chunk-IXMGJY3H.js";import{a as V}from"./chunk-5M2ERYCP.js";import{d as W,j as I}from"./chunk-WCG6KHPP.js";import{a as v,c as g}from"./chunk-GUTGXQ4I.js";import{e as z}from"./chunk-HXN6LQSZ.js";import{b as x}from"./chunk-UD2AQXOX.js";import"./chunk-SBLLCG3G.js";import{c as Q}from"./chunk-UXBRLPWL.js";import{a as j}from"./chunk-ND6BYUA6.js";import{A as O,E as t,F as b,L as N,O as U,P as T,R as E,T as A,a as $,d as h,u as D,v as B,z as u}from"./chunk-62BXYGPN.js";function P(e){let{username:o,password:n,hostname:r,port:s,pathname:a,searchParams:i}=new URL(e.replace(/^\w+:/,"http:")),[p,l,d]=[o,n,a.slice(1)].map(decodeURIComponent),[c,w]=["options","sslmode"].map(S=>i.get(S)??void 0);return{uri:e,user:p,password:l,host:r,port:s||"5432",database:d,options:c,sslmode:w}}var R=e=>e===C?e:encodeURIComponent(e),m=e=>JSON.stringify(e),y=e=>`'${e.replace(/[\\']/g,"\\$&")}'`,ne=e=>/[;'"=\s]/.test(e)?`'${e.replaceAll("'","''")}'`:e,q=(...e)=>e.filter(o=>typeof o=="string").join(`
`),_={id:"env",name:".env",code:({uri:e})=>`DATABASE_URL="${e}"`},L=[{id:"url",name:"URL",code:({uri:e})=>e},{id:"psql",name:"psql",code:({uri:e})=>`psql '${e.replaceAll("'","'\\''")}'`},_,{id:"node",name:"Node.js",install:"npm install pg",readsEnv:!0,code:()=>`import pg from "pg";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const { rows } = await pool.query("SELECT now()");
console.log(rows[0].now);
await pool.end();`},{id:"python",name:"Python",install:'pip install "psycopg[binary]"',readsEnv:!0,code:()=>`import os
import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    print(connection.execute("SELECT now()").fetchone()[0])`},{id:"go",name:"Go",install:"go get github.com/jackc/pgx/v5",readsEnv:!0,code:()=>`package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	var now time.Time
	if err := pool.QueryRow(ctx, "SELECT now()").Scan(&now); err != nil {
		log.Fatal(err)
	}
	fmt.Println(now)
}`},{id:"rust",name:"Rust",install:"cargo add tokio --features full && cargo add sqlx --features runtime-tokio,tls-rustls,postgres",readsEnv:!0,code:()=>`#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let now: String = sqlx::query_scalar("SELECT now()::text").fetch_one(&pool).await?;
    println!("{now}");
    Ok(())
}`},{id:"jdbc",name:"JDBC",code:({host:e,port:o,database:n,user:r,password:s,options:a,sslmode:i})=>{let p=[`user=${R(r)}`,s&&`password=${R(s)}`,a&&`options=${R(a)}`,i&&`sslmode=${i}`];return`jdbc:postgresql://${e}:${o}/${R(n)}?${p.filter(Boolean).join("&")}`}},{id:"dotnet",name:".NET",install:"dotnet add package Npgsql",code:({host:e,port:o,database:n,user:r,password:s,options:a,sslmode:i})=>{let p={Host:e,Port:o,Database:n,Username:r,Password:s||void 0,Options:a,"SSL Mode":i?.replace("-","")},l=Object.entries(p).flatMap(([d,c])=>c===void 0?[]:`${d}=${ne(c)}`);return`using Npgsql;

await using var source = NpgsqlDataSource.Create(${m(l.join(";"))});
await using var command = source.CreateCommand("SELECT now()");
Console.WriteLine(await command.ExecuteScalarAsync());`}},{id:"php",name:"PHP",code:({host:e,port:o,database:n,user:r,password:s,options:a,sslmode:i})=>{let p=[`host=${e}`,`port=${o}`,`dbname=${y(n)}`,a&&`options=${y(a)}`,i&&`sslmode=${i}`];return q("<?php","$pdo = new PDO(",`    ${y(`pgsql:${p.filter(Boolean).join(";")}`)},`,`    ${y(r)},`,s!==""&&`    ${y(s)},`,");","echo $pdo->query('SELECT now()')->fetchColumn();")}},{id:"ruby",name:"Ruby",install:"gem install pg",readsEnv:!0,code:()=>`require "pg"

connection = PG.connect(ENV.fetch("DATABASE_URL"))
puts connection.exec("SELECT now()").getvalue(0, 0)`},{id:"prisma",name:"Prisma",install:"npm install prisma @prisma/client @prisma/adapter-pg dotenv",readsEnv:!0,code:()=>`// prisma.config.ts
import "dotenv/config";
import { defineConfig, env } from "prisma/config";

export default defineConfig({
  schema: "prisma/schema.prisma",
  datasource: { url: env("DATABASE_URL") },
});

// where it is used
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/prisma/client";

const adapter = new PrismaPg({ connectionString: process.env.DATABASE_URL });
export const prisma = new PrismaClient({ adapter });`},{id:"drizzle",name:"Drizzle",install:"npm install drizzle-orm pg",readsEnv:!0,code:()=>`import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";

const db = drizzle(process.env.DATABASE_URL!);
console.log((await db.execute(sql\`SELECT now()\`)).rows);`},{id:"django",name:"Django",install:'pip install "psycopg[binary]"',code:({host:e,port:o,database:n,user:r,password:s,options:a,sslmode:i})=>q("# settings.py","DATABASES = {",'    "default": {','        "ENGINE": "django.db.backends.postgresql",',`        "HOST": ${m(e)},`,`        "PORT": ${m(o)},`,`        "NAME": ${m(n)},`,`        "USER": ${m(r)},`,s!==""&&`        "PASSWORD": ${m(s)},`,(a||i)&&`        "OPTIONS": ${JSON.stringify({options:a,sslmode:i})},`,"    }","}")},{id:"rails",name:"Rails",install:"bundle add pg",code:({host:e,port:o,database:n,user:r,password:s,options:a,sslmode:i})=>q("# config/database.yml","production:","  adapter: postgresql",`  host: ${m(e)}`,`  port: ${o}`,`  database: ${m(n)}`,`  username: ${m(r)}`,s!==""&&`  password: ${m(s)}`,a&&`  options: ${m(a)}`,i&&`  sslmode: ${i}`)}];function Z({uri:e}){let o=v.value.query.get("for"),n=L.find(s=>s.id===o)??L[0],r=P(e);return t("section",{children:t(H,{label:"Language or tool",tabs:L,shown:n.id,show:s=>g("for",s),children:t("div",{class:"snippet",children:[n.install&&t(k,{text:n.install,name:"Install"}),t(X,{template:n,connection:r},n.id),n.readsEnv&&t(X,{template:_,connection:r})]})})})}function X({template:{name:e,code:o},connection:n}){let r={...n,password:n.password&&C,uri:G(n.uri)};return t(k,{text:o(n),covered:o(r),name:e})}function ee({project:e,endpoint:o,wanted:n}){let[r,s]=h(!1),[a,i]=h();return t("section",{class:"stack connect-test","aria-live":"polite",children:[t("div",{class:"row",children:[t("button",{class:"button",disabled:r,onClick:async()=>{s(!0),i(await se(e,o,n)),s(!1),A(u`/ogel/v1/projects/${e}`)},children:r?"Testing…":"Test connection"}),t("span",{class:"muted",children:a?.text??"Runs SELECT 1. Wakes the compute if it is suspended."})]}),a?.problem&&t(U,{what:"The database did not answer",problem:a.problem})]})}async function se(e,o,n){let s=(await D(u`/ogel/v1/projects/${e}/why`)).value?.find(w=>w.endpoint===o)?.is_awake===!1,a=performance.now(),{value:i,problem:p}=await M(e,n);if(p)return{problem:p};let l=await re(i.session),d=performance.now()-a;if(Y(i.session),l)return{problem:l};let c=s?"The compute was woken for this test.":"The compute was already running.";return{text:`PostgreSQL ${i.server_version} answered after ${N(d)}. ${c}`}}async function re(e){let o=0;for await(let n of K(e,"SELECT 1")){if("problem"in n)return n.problem;if("error"in n)return{status:0,code:n.error.code,message:n.error.message};if("lost"in n)return{status:0,code:"",message:n.lost};"complete"in n&&(o=n.complete.rows)}return o===1?void 0:{status:0,code:"",message:"the answer to SELECT 1 was cut off: try again"}}function ae({project:e}){return t("div",{class:"stack",children:[t("h1",{children:"Connect"}),t(F,{project:e,children:o=>o.endpoints.length>0?t(ce,{project:e,branch:o},e):t(ie,{project:e,branch:o})})]})}function ie({project:e,branch:o}){return t(b,{title:"This branch has no compute",action:t(J,{project:e,branch:o}),children:"Clients can connect when it has one."})}function te(e,o,n){let r=v.value.query.get(e);return r===null?o[0]:o.find(s=>n(s)===r)}function ce({project:e,branch:o}){let n=u`/api/v2/projects/${e}/branches/${o.id}`,r=E(`${n}/databases`),s=E(`${n}/roles`);return t(T,{got:r,what:"The databases",children:({databases:a})=>t(T,{got:s,what:"The roles",children:({roles:i})=>{let p=te("database",a,c=>c.name),l=i.find(c=>c.name===p?.owner_name),d=te("role",l?[l,...i.filter(c=>c!==l)]:i,c=>c.name);return t($,{children:[t("div",{class:"connect-choice",children:[t(x,{label:"Database",value:p?.name??"",options:a.map(c=>c.name),onChange:c=>g("database",c)}),t(x,{label:"Role",value:d?.name??"",options:i.map(c=>c.name),onChange:c=>g("role",c)})]}),p&&d?t(de,{project:e,branch:o,database:p.name,role:d.name},JSON.stringify([o.id,d.name])):a.length>0&&i.length>0?t(b,{title:p?"Role not found":"Database not found",children:"This branch does not have the one that the link names. Select another."}):t(b,{title:"This branch cannot accept connections yet",children:"It needs a database and a role."})]})}})})}var pe=[{value:!1,name:"Direct"},{value:!0,name:"Pooled"}];function le({isPooled:e}){return t("div",{class:"connect-way",children:[t(V,{label:"Address",options:pe,value:e,onChange:o=>g("pooled",o?"1":"")}),t("p",{class:"muted",children:e?"Through the proxy, with a password: thousands of clients share a few connections, and SQL can come over HTTP.":"The branch's own port: PostgreSQL itself, for programs on its machine. It asks for no password, unless OGEL_AUTH was set."})]})}function de({project:e,branch:o,database:n,role:r}){let s=Q(e),a=s===!0&&v.value.query.has("pooled"),i=u`/api/v2/projects/${e}/connection_uri?branch_id=${o.id}&database_name=${n}&role_name=${r}&optional_password=true`,p=s===void 0?void 0:i+(a?"&pooled=true":""),l=E(p),[d,c]=h(!1),w=async()=>{let{problem:f}=await B(`${O(u`/api/v2/projects/${e}/branches/${o.id}/roles`,r)}/reset_password`);if(f)return f;j(`${r} has a new password`),A(u`/api/v2/projects/${e}/connection_uri`)},S=t("button",{class:"button",onClick:()=>c(!0),...I(W("write")),children:"Set new password"}),oe=o.endpoints.find(f=>!f.is_read_only)?.id;return t($,{children:[s&&t(le,{isPooled:a}),l.problem?.code==="PASSWORD_UNKNOWN"?t(b,{title:s?`No password of ${r} is known`:`${r} has no password`,action:S,children:s?"The proxy requires a password. Direct connections are not affected.":"The proxy requires one."}):t(T,{got:l,what:"The connection string",children:({uri:f})=>t($,{children:[t(Z,{uri:f}),(!s||a)&&!P(f).password&&t("p",{class:"muted",children:"The password of this role is not stored, because it was imported or set with SQL. Add the existing password, or set a new one."}),t("div",{class:"connect-foot",children:[t(ee,{project:e,endpoint:oe,wanted:{branch:o.id,database:n,role:r}},p),(!s||a)&&S]})]})}),d&&t(z,{title:"Set a new password?",action:"Set new password",run:w,close:()=>c(!1),children:t("p",{children:["Programs that connect as ",t("strong",{children:r}),s&&" through the proxy"," must use the new password. Open connections are not closed."]})})]})}export{ae as default};
